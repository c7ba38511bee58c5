package main

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
)

// delayedNetwork makes TCP connections that delay every byte by a fixed time, in both directions. Each connection goes
// through a relay in this process, so the servers see ordinary sockets.
type delayedNetwork struct {
	delay  time.Duration
	relays sync.WaitGroup
}

func (n *delayedNetwork) dial(ctx context.Context, address string) (_ net.Conn, err error) {
	var d net.Dialer
	far, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", rivals.OwnLoopback()+":0")
	if err != nil {
		return nil, errors.Join(err, far.Close())
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	own, err := d.DialContext(ctx, "tcp", l.Addr().String())
	if err != nil {
		return nil, errors.Join(err, far.Close())
	}
	near, err := l.Accept()
	if err != nil {
		return nil, errors.Join(err, far.Close(), own.Close())
	}
	n.relays.Go(func() { n.relay(near, far) })
	n.relays.Go(func() { n.relay(far, near) })
	return own, nil
}

type delayedBytes struct {
	buffer *[64 << 10]byte
	size   int
	due    time.Time
}

var relayBuffers = sync.Pool{New: func() any { return new([64 << 10]byte) }}

// relay copies data in one direction, with the delay. On any error it closes both connections, so that the servers notice
// the failure.
func (n *delayedNetwork) relay(from, to net.Conn) {
	inFlight := make(chan delayedBytes, 4096)
	go func() {
		defer close(inFlight)
		for {
			buffer := relayBuffers.Get().(*[64 << 10]byte)
			size, err := from.Read(buffer[:])
			if err != nil {
				return
			}
			inFlight <- delayedBytes{buffer, size, time.Now().Add(n.delay)}
		}
	}()
	if timer, err := newExactTimer(); err == nil {
		for b := range inFlight {
			if timer.sleep(time.Until(b.due)) != nil {
				break
			}
			if _, err := to.Write(b.buffer[:b.size]); err != nil {
				break
			}
			relayBuffers.Put(b.buffer)
		}
		_ = timer.Close()
	}
	_, _ = from.Close(), to.Close()
	for range inFlight { //nolint:revive // drain the channel so that the reading goroutine can exit
	}
}

// Close waits for the relays. The servers must have closed their connections.
func (n *delayedNetwork) Close() error {
	n.relays.Wait()
	return nil
}
