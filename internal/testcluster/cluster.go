// Package testcluster provides helpers for tests that use real sockets: reserved ports, certificates, polling for
// conditions, and an in-process cluster of servers. It imports no front end (such as oarlock or slim), so the tests of
// every front end can import it.
package testcluster

import (
	"context"
	"errors"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// Timeout limits every wait. It is long enough for a heavily loaded machine, and only a failing test waits that long.
const Timeout = 4 * time.Minute

// Context returns a context that ends with the test, or after Timeout.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), Timeout)
	t.Cleanup(cancel)
	return ctx
}

// Retry calls try on the test's goroutine until it returns nil. After Timeout, the test fails with the last error.
func Retry(t testing.TB, what string, try func() error) {
	t.Helper()
	deadline := time.Now().Add(Timeout)
	for err := try(); err != nil; err = try() {
		if time.Now().After(deadline) {
			t.Fatalf("it did not happen: %s: %v", what, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// Wait polls done until it returns true. After Timeout, the test fails.
func Wait(t testing.TB, what string, done func() bool) {
	t.Helper()
	Retry(t, what, func() error {
		if done() {
			return nil
		}
		return errors.New("timeout")
	})
}

// Cluster holds the addresses, directories and running servers of one test. N is the server type, such as *oarlock.Node;
// it must be safe to call its Close method twice. The test starts each server itself, and registers it with Add. Only the
// test's goroutine may change a Cluster.
type Cluster[N io.Closer] struct {
	Nodes map[raft.ServerID]N // the running servers

	t         testing.TB
	dir       string
	addresses map[raft.ServerID]string
	added     []N
}

// New returns an empty cluster. It registers a test cleanup that closes all servers. Cleanups registered later, such as
// those of clients, run first.
func New[N io.Closer](t testing.TB) *Cluster[N] {
	c := &Cluster[N]{Nodes: map[raft.ServerID]N{}, t: t, dir: t.TempDir(), addresses: map[raft.ServerID]string{}}
	t.Cleanup(func() {
		var err error
		for _, n := range c.added {
			err = errors.Join(err, n.Close())
		}
		require.NoError(t, err)
	})
	return c
}

// Address returns the address of a server. The first call for an id reserves the port.
func (c *Cluster[N]) Address(id raft.ServerID) string {
	if c.addresses[id] == "" {
		c.addresses[id] = Address(c.t)
	}
	return c.addresses[id]
}

// Dir returns the data directory of a server, without creating it.
func (c *Cluster[N]) Dir(id raft.ServerID) string { return filepath.Join(c.dir, strconv.Itoa(int(id))) }

// Members returns the member list, with ids and addresses, for servers 1 to n.
func (c *Cluster[N]) Members(n int) (members []raft.Member) {
	for id := range raft.ServerID(n) {
		members = append(members, raft.Member{ID: id + 1, Address: c.Address(id + 1)})
	}
	return members
}

// Add returns a function that registers a newly started server under id, or fails the test if the start failed. Use it as
// c.Add(id)(oarlock.Start(options)).
func (c *Cluster[N]) Add(id raft.ServerID) func(N, error) N {
	return func(n N, err error) N {
		c.t.Helper()
		require.NoError(c.t, err, "server %d", id)
		c.Nodes[id], c.added = n, append(c.added, n)
		return n
	}
}

// Stop closes running servers.
func (c *Cluster[N]) Stop(ids ...raft.ServerID) {
	c.t.Helper()
	for _, id := range ids {
		require.NoError(c.t, c.Nodes[id].Close(), "server %d", id)
		delete(c.Nodes, id)
	}
}

// Running returns the ids of the running servers in ascending order.
func (c *Cluster[N]) Running() []raft.ServerID { return slices.Sorted(maps.Keys(c.Nodes)) }

// RunningAddresses returns the addresses of the running servers.
func (c *Cluster[N]) RunningAddresses() (addresses []string) {
	for _, id := range c.Running() {
		addresses = append(addresses, c.Address(id))
	}
	return addresses
}

// Any returns the running server with the lowest id.
func (c *Cluster[N]) Any() N { return c.Nodes[c.Running()[0]] }
