//go:build cgo

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
	"github.com/oarlock/oarlock/transport/transporttest"
)

// networkCheck implements transporttest.Network and transporttest.T.
type networkCheck struct {
	network       config.Network
	usedAddresses sync.Map // the addresses that have been used
	violation     error
}

// checkNetwork returns the first violated rule. It tests single connections first, because the transport suite needs a
// minute to notice that nothing arrives, and cannot tell why.
func checkNetwork(n config.Network) error {
	c := &networkCheck{network: n}
	c.violation = c.checkConnections()
	for _, story := range transporttest.Stories() {
		if c.violation == nil {
			story.Check(c, func() (transporttest.Network, error) { return c, nil })
		}
	}
	return c.violation
}

func (*networkCheck) Helper()                             {}
func (*networkCheck) Close() error                        { return nil }
func (c *networkCheck) Errorf(format string, args ...any) { c.violation = fmt.Errorf(format, args...) }

// listen listens on an unused address. The address has a free TCP port, in case the application's network really listens
// on that port.
func (c *networkCheck) listen() (net.Listener, string, error) {
	for {
		free, err := net.Listen("tcp", "127.0.0.1:0")
		if err == nil {
			err = free.Close()
		}
		if err != nil {
			return nil, "", err
		}
		address := free.Addr().String()
		if _, used := c.usedAddresses.LoadOrStore(address, true); !used {
			listener, err := c.network.Listen(address)
			return listener, address, err
		}
	}
}

// Open implements transporttest.Network.
func (c *networkCheck) Open(local transport.Local) (transport.Transport, string, error) {
	listener, address, err := c.listen()
	if err != nil {
		return nil, "", err
	}
	local.Address = address
	t, err := tcp.New(tcp.Options{
		Local: local, Listener: listener, Dial: c.network.Dial, BackoffMin: time.Millisecond, BackoffMax: 20 * time.Millisecond,
	})
	if err != nil {
		return nil, "", errors.Join(err, listener.Close())
	}
	return t, address, nil
}

// checkConnections checks that two addresses lead to different listeners, and that an address can be reused after a
// restart.
func (c *networkCheck) checkConnections() error {
	first, a, err := c.listen()
	if err != nil {
		return err
	}
	second, b, err := c.listen()
	if err != nil {
		return errors.Join(err, first.Close())
	}
	endFirst, endSecond := serveGreetings(first, a), serveGreetings(second, b)
	if err := errors.Join(c.expectGreeting(a), c.expectGreeting(b), endFirst(), endSecond()); err != nil {
		return err
	}
	if first, err = c.network.Listen(a); err != nil {
		return fmt.Errorf("cannot listen on the same address again after closing the previous socket: %w", err)
	}
	endFirst = serveGreetings(first, a)
	return errors.Join(c.expectGreeting(a), endFirst())
}

// serveGreetings writes the address to each accepted connection and closes it. Errors are ignored here, because
// expectGreeting detects them.
func serveGreetings(listener net.Listener, address string) (end func() error) {
	var accepting sync.WaitGroup
	accepting.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			_, _ = io.WriteString(conn, address)
			_ = conn.Close()
		}
	})
	return func() error {
		defer accepting.Wait()
		return listener.Close()
	}
}

// expectGreeting connects to an address and checks that it receives that address from serveGreetings.
func (c *networkCheck) expectGreeting(address string) error {
	deadline := time.Now().Add(30 * time.Second)
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	conn, err := c.network.Dial(ctx, address)
	if err != nil {
		return err
	}
	limited := conn.SetDeadline(deadline)
	got, err := io.ReadAll(io.LimitReader(conn, 100))
	if err = errors.Join(limited, err, conn.Close()); err != nil {
		return fmt.Errorf("a connection must deliver all bytes, followed by end of file, but the test connection failed: %w", err)
	}
	if string(got) != address {
		return fmt.Errorf("a connection must reach the listener for the requested address: expected the greeting %q, but received %q", address, got)
	}
	return nil
}
