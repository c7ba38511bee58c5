package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// The model in model_test.go checks the core. This file checks the code around it, with real servers: connections, their
// buffers, the clients of groups, the path to a server in the same process, and Submit.

// A fragileConn breaks once some bytes have passed, in the middle of a request or a response.
type fragileConn struct {
	net.Conn
	readsLeft, writesLeft int
}

func (c *fragileConn) pass(left *int, move func([]byte) (int, error), b []byte) (int, error) {
	n, err := move(b[:min(len(b), *left)])
	*left -= n
	if *left == 0 {
		return n, errors.Join(net.ErrClosed, c.Close())
	}
	return n, err
}

func (c *fragileConn) Read(b []byte) (int, error)  { return c.pass(&c.readsLeft, c.Conn.Read, b) }
func (c *fragileConn) Write(b []byte) (int, error) { return c.pass(&c.writesLeft, c.Conn.Write, b) }

// A fragileDialer reaches the servers that are running. Each connection is either fragile or within the process.
type fragileDialer struct {
	mu      sync.Mutex
	r       *rand.Rand
	isLocal bool
	servers map[string]*server.Server
}

func (d *fragileDialer) update(h *testCluster) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.servers = map[string]*server.Server{}
	for _, r := range h.servers {
		d.servers[memnet.Address(r.id)] = r.server
	}
}

func (d *fragileDialer) dial(_ context.Context, address string) (net.Conn, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.servers[address]
	if d.isLocal {
		return s.Connect(), nil
	}
	near, far := net.Pipe()
	go s.ServeConn(far)
	return &fragileConn{near, 500 + d.r.IntN(1<<d.r.IntN(24)), 500 + d.r.IntN(1<<d.r.IntN(24))}, nil
}

type outcome struct {
	command string
	result  []byte
	index   uint64
	err     error
}

type outcomeTo chan outcome

func (o outcomeTo) Complete(result []byte, err error) { o.CompleteIndexed(0, result, err) }

func (o outcomeTo) CompleteIndexed(index uint64, result []byte, err error) {
	o <- outcome{result: bytes.Clone(result), index: index, err: err}
}

// proposeAtRandom blocks or submits, may give up early, and then reuses the command's buffer.
func proposeAtRandom(ctx context.Context, r *rand.Rand, c *client.Client, name string) (o outcome) {
	command := "echo " + name + strings.Repeat(".", r.IntN(1<<r.IntN(11)))
	if r.IntN(40) == 0 { // It exceeds the buffers of a connection.
		command += strings.Repeat(".", r.IntN(400<<10))
	}
	ctx, cancel := context.WithTimeout(ctx, []time.Duration{time.Millisecond, 100 * time.Millisecond, time.Minute}[min(r.IntN(6), 2)])
	defer cancel()
	body, done := []byte(command), make(outcomeTo, 1)
	if r.IntN(3) > 0 {
		o.result, o.index, o.err = c.ProposeIndexed(ctx, body)
	} else if handle, err := c.Submit(client.OpPropose, body, done); err != nil {
		o.err = err
	} else {
		defer context.AfterFunc(ctx, func() { _ = c.Cancel(handle, ctx.Err()) })() // The outcome shows any error.
		o = <-done
	}
	clear(body)
	o.command = command
	return o
}

func requireTrueOutcomes(t *testing.T, h *testCluster, outcomes []outcome) {
	_, err := h.client(client.Options{}).Propose(t.Context(), []byte("last"))
	require.NoError(t, err)
	counts, successes := h.leader().machine.copyCounts(), 0
	delete(counts, "last")
	for _, o := range outcomes {
		count := counts[o.command]
		delete(counts, o.command)
		switch {
		case o.err == nil:
			successes++
			require.Equal(t, 1, count, "%.20s", o.command)
			require.True(t, bytes.Equal(echoOf(o.index, []byte(o.command)), o.result), "%.20s at %d has the result %.30s", o.command, o.index, o.result)
		case errors.Is(o.err, client.ErrUnknown):
			require.LessOrEqual(t, count, 1, "%.20s", o.command)
		default:
			require.Zero(t, count, "%.20s: %v", o.command, o.err)
		}
	}
	require.Zero(t, len(counts), "nobody has proposed these commands")
	require.Greater(t, successes, len(outcomes)/10)
}

func proposeUnderFaults(t *testing.T, h *testCluster, r *rand.Rand, kind string) {
	_, err := h.client(client.Options{}).Propose(t.Context(), []byte("last"))
	require.NoError(t, err)
	time.Sleep(5 * time.Second) // The group is finalized, so that a retry gets the index of its execution.
	dialer := &fragileDialer{r: rand.New(rand.NewPCG(r.Uint64(), 0)), isLocal: kind == "local"}
	dialer.update(h)
	c := openClient(t, client.Options{
		Servers: []string{memnet.Address(1), memnet.Address(2), memnet.Address(3)}, Dial: dialer.dial, Seed: r.Uint64(),
		Sessionless: kind == "sessionless", OutstandingMax: r.IntN(2) * r.IntN(8), OutstandingBytesMax: r.IntN(2) * r.IntN(1<<20),
	})
	if kind == "group" {
		c = c.Group(raft.DefaultGroup)
	}
	var callers sync.WaitGroup
	outcomes := make([][]outcome, 12)
	for caller := range outcomes {
		own := rand.New(rand.NewPCG(r.Uint64(), 0))
		callers.Go(func() {
			for n := range 25 {
				outcomes[caller] = append(outcomes[caller], proposeAtRandom(t.Context(), own, c, fmt.Sprint(caller, "/", n)))
				time.Sleep(time.Duration(own.IntN(3)) * 200 * time.Millisecond)
			}
		})
	}
	for range 4 {
		time.Sleep(time.Duration(1+r.IntN(6)) * 200 * time.Millisecond) // It wakes together with some callers.
		if leader := h.leader(); leader != nil {
			h.crash(leader, r.Uint64())
			h.start(leader)
			dialer.update(h)
		}
	}
	callers.Wait()
	requireTrueOutcomes(t, h, slices.Concat(outcomes...))
}

func TestEveryKindOfClientReportsTrueOutcomesWhileConnectionsAndLeadersFail(t *testing.T) {
	slowtest.Mark(t)
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, kind := range slices.Repeat([]string{"plain", "sessionless", "group", "local"}, 3) {
		t.Run(kind, func(t *testing.T) {
			withCluster(t, func(t *testing.T, h *testCluster) { proposeUnderFaults(t, h, r, kind) })
		})
	}
}
