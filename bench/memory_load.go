package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const (
	overloadCommandBytes = 64 << 10
	overloadKeys         = 64 // few keys keep the state small
	overloadClients      = 32
	bigValues            = 8
	bigBytes             = kv.ValueBytesMax
)

func hotKey(i int) []byte { return fmt.Appendf(nil, "hot-%02d", i%overloadKeys) }
func bigKey(i int) []byte { return fmt.Appendf(nil, "big-%02d", i%bigValues) }

func newClient(c *config.Config, outstanding int) (*client.Client, error) {
	return client.New(client.Options{
		Addresses: c.ClientAddresses(), Cluster: c.Cluster, Sessionless: true, OutstandingMax: outstanding,
		OutstandingBytesMax: outstanding * 2 * overloadCommandBytes,
	})
}

// preload writes the keys that the overloading clients will overwrite, and the large values that stalledReader will request.
func preload(c *config.Config) (err error) {
	one, err := newClient(c, 32)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, one.Close()) }()
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	for i := range overloadKeys {
		if _, err := one.Propose(ctx, kv.Put(hotKey(i), make([]byte, overloadCommandBytes))); err != nil {
			return err
		}
	}
	for i := range bigValues {
		if _, err := one.Propose(ctx, kv.Put(bigKey(i), make([]byte, bigBytes))); err != nil {
			return err
		}
	}
	return nil
}

// overload is a set of clients that propose continuously, each from many goroutines.
type overload struct {
	cancel  context.CancelFunc
	running sync.WaitGroup
	clients []*client.Client

	answered, unknown, refused atomic.Uint64
	mu                         sync.Mutex
	unexpected                 error // errors other than ErrUnknown and ErrBusy
}

func startOverload(c *config.Config, proposers int) (*overload, error) {
	ctx, cancel := context.WithCancel(context.Background())
	s := &overload{cancel: cancel}
	commands := make([][]byte, overloadKeys)
	for i := range commands {
		key := hotKey(i)
		commands[i] = kv.Put(key, make([]byte, overloadCommandBytes-len(kv.Put(key, nil))))
	}
	each := (proposers + overloadClients - 1) / overloadClients
	for range overloadClients {
		one, err := newClient(c, each)
		if err != nil {
			return nil, errors.Join(err, s.stop())
		}
		s.clients = append(s.clients, one)
	}
	for _, one := range s.clients {
		for i := range each {
			s.running.Go(func() { s.propose(ctx, one, commands[i%len(commands)]) })
		}
	}
	return s, nil
}

func (s *overload) propose(ctx context.Context, one *client.Client, command []byte) {
	for ctx.Err() == nil {
		switch _, err := one.Propose(ctx, command); {
		case err == nil:
			s.answered.Add(1)
		case ctx.Err() != nil:
		case errors.Is(err, client.ErrUnknown):
			s.unknown.Add(1)
		case errors.Is(err, client.ErrBusy):
			s.refused.Add(1)
		default:
			s.mu.Lock()
			s.unexpected = errors.Join(s.unexpected, err)
			s.mu.Unlock()
			return
		}
	}
}

func (s *overload) stop() error {
	s.cancel()
	s.running.Wait()
	for _, one := range s.clients {
		s.unexpected = errors.Join(s.unexpected, one.Close())
	}
	return s.unexpected
}

// stalledReader is a client that requests large values and never reads a response. It reconnects when the server
// disconnects it.
type stalledReader struct {
	cancel   context.CancelFunc
	running  sync.WaitGroup
	sent     atomic.Uint64
	dropped  atomic.Uint64
	attempts atomic.Uint64
}

func startStalledReader(address string, cluster raft.ClusterID) *stalledReader {
	ctx, cancel := context.WithCancel(context.Background())
	m := &stalledReader{cancel: cancel}
	m.running.Go(func() {
		for ctx.Err() == nil {
			m.attempts.Add(1)
			if err := m.sendQueries(ctx, address, cluster); err != nil && ctx.Err() == nil {
				m.dropped.Add(1) // The server is expected to disconnect this client.
			}
		}
	})
	return m
}

// sendQueries sends queries until a write to the connection fails.
func (m *stalledReader) sendQueries(ctx context.Context, address string, cluster raft.ClusterID) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()                                      //nolint:errcheck // the server may have closed it
	defer context.AfterFunc(ctx, func() { conn.Close() })() //nolint:errcheck // closing only serves to interrupt Write
	hello := wire.ClientRequest{Method: wire.MethodHello, Version: wire.ClientVersion, Cluster: cluster}
	if _, err := conn.Write(wire.AppendClientRequest(nil, &hello)); err != nil {
		return err
	}
	query := wire.ClientRequest{Method: wire.MethodQuery, Group: raft.DefaultGroup, Consistency: raft.Consistency{Level: raft.Stale}}
	var buf []byte
	for i := uint32(1); ; i++ {
		query.ID, query.Body = i, kv.Get(bigKey(int(i)))
		buf = wire.AppendClientRequest(buf[:0], &query)
		if _, err := conn.Write(buf); err != nil {
			return err
		}
		m.sent.Add(1)
	}
}

func (m *stalledReader) stop() {
	m.cancel()
	m.running.Wait()
}

// runFor lets the overload run for the given time, and prints its progress.
func (s *overload) runFor(e *environment, what string, d time.Duration) {
	const step = 2 * time.Second
	for begin := time.Now(); time.Since(begin) < d; {
		time.Sleep(min(step, d-time.Since(begin)))
		e.logf("  %-22s %3.0f s  %s commands answered, %s with an unknown outcome\n", what, time.Since(begin).Seconds(),
			formatCount(float64(s.answered.Load())), formatCount(float64(s.unknown.Load())))
	}
}
