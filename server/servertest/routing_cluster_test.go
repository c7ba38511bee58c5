package servertest_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// shardCluster is a cluster of real servers in virtual time, whose shards count commands.
type shardCluster struct {
	*servertest.Cluster
	t       *testing.T
	ctx     context.Context
	notYets atomic.Int64
}

// awaitingMachine counts how often each command was executed. It answers the query "await X" once X was executed.
type awaitingMachine struct {
	counts  map[string]int
	notYets *atomic.Int64
}

func (h *shardCluster) newMachine() statemachine.StateMachine {
	return &awaitingMachine{counts: map[string]int{}, notYets: &h.notYets}
}

func (m *awaitingMachine) Apply(e statemachine.Entry) []byte {
	m.counts[string(e.Command)]++
	return fmt.Append(nil, m.counts[string(e.Command)])
}

func (m *awaitingMachine) Query(q []byte) ([]byte, error) {
	q, waits := bytes.CutPrefix(q, []byte("await "))
	if waits && m.counts[string(q)] == 0 {
		m.notYets.Add(1)
		return nil, statemachine.NotYet()
	}
	return fmt.Append(nil, m.counts[string(q)]), nil
}

func (m *awaitingMachine) Snapshot() (statemachine.Snapshot, error) {
	b, err := json.Marshal(m.counts)
	return encodedCounts{bytes.NewReader(b)}, err
}

func (m *awaitingMachine) Restore(r io.Reader) error {
	clear(m.counts)
	return json.NewDecoder(r).Decode(&m.counts)
}

type encodedCounts struct{ *bytes.Reader }

func (encodedCounts) Close() error { return nil }

// requireNoWaiters writes to each shard, which makes the servers run every query that they still hold.
func (h *shardCluster) requireNoWaiters(set *client.Shards) {
	time.Sleep(5 * time.Second)
	before := h.notYets.Load()
	for _, shard := range set.All() {
		h.write(shard, "wake", "1")
	}
	time.Sleep(time.Second)
	require.Equal(h.t, before, h.notYets.Load(), "a server holds a query that no call waits for")
}

func startShardCluster(t *testing.T, servers int, configure ...func(*server.Options)) *shardCluster {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	h := &shardCluster{t: t, ctx: ctx}
	kind := statemachine.Kind{New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return h.newMachine(), nil }}
	h.Cluster = servertest.Start(t, servertest.Options{
		Servers: servers,
		Machine: func(raft.ServerID) statemachine.StateMachine { return h.newMachine() },
		Kinds:   func(raft.ServerID) map[string]statemachine.Kind { return map[string]statemachine.Kind{"counts": kind} },
		Configure: func(_ raft.ServerID, o *server.Options) {
			for _, change := range configure {
				change(o)
			}
		},
	})
	return h
}

func (h *shardCluster) create(name string, count int) *client.Shards {
	h.t.Helper()
	set, err := h.Client().CreateShards(h.ctx, name, client.ShardOptions{Kind: "counts", Count: count})
	require.NoError(h.t, err)
	return set
}

func (h *shardCluster) open(c *client.Client, name string) *client.Shards {
	h.t.Helper()
	set, err := c.Shards(h.ctx, name)
	require.NoError(h.t, err)
	return set
}

// write executes a command, and requires that it has now been executed count times.
func (h *shardCluster) write(to *client.Client, command, count string) {
	h.t.Helper()
	result, err := to.Propose(h.ctx, []byte(command))
	require.NoError(h.t, err)
	require.Equal(h.t, count, string(result))
}

// connect returns a client that knows only server 1, and its connections.
func (h *shardCluster) connect(o client.Options) (*client.Client, *wires) {
	all := &wires{open: map[*wireConn]bool{}}
	o.Servers = []string{memnet.Address(1)}
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := h.Network().DialAddress(ctx, address)
		if err != nil {
			return nil, err
		}
		all.mu.Lock()
		defer all.mu.Unlock()
		w := &wireConn{Conn: conn, all: all, address: address}
		all.open[w] = true
		return w, nil
	}
	c, err := h.NewClient(o)
	require.NoError(h.t, err)
	return c, all
}

// wires are the open connections of a client.
type wires struct {
	mu   sync.Mutex
	open map[*wireConn]bool
	// loseAnswerTo, if set, makes the next request that contains these bytes lose its response.
	loseAnswerTo atomic.Pointer[string]
	// bytesPerSecond, if not 0, limits how fast each connection carries requests.
	bytesPerSecond atomic.Int64
}

// each visits the connections to a server, or to all servers if id is 0.
func (all *wires) each(id raft.ServerID, visit func(*wireConn)) {
	var chosen []*wireConn
	all.mu.Lock()
	for w := range all.open {
		if id == 0 || w.address == memnet.Address(id) {
			chosen = append(chosen, w)
		}
	}
	all.mu.Unlock()
	for _, w := range chosen {
		visit(w)
	}
}

func (all *wires) mostPerServer() (most int) {
	counts := map[string]int{}
	all.each(0, func(w *wireConn) {
		counts[w.address]++
		most = max(most, counts[w.address])
	})
	return most
}

// wireConn is a connection whose responses take a millisecond, so that faults find calls in flight.
type wireConn struct {
	net.Conn
	all          *wires
	address      string
	dead         atomic.Bool // nothing arrives any more, in either direction
	loseResponse atomic.Bool // the connection ends instead of delivering the next response
}

func (w *wireConn) Write(p []byte) (int, error) {
	if w.dead.Load() {
		return len(p), nil
	}
	if text := w.all.loseAnswerTo.Load(); text != nil && bytes.Contains(p, []byte(*text)) && w.all.loseAnswerTo.CompareAndSwap(text, nil) {
		w.loseResponse.Store(true)
	}
	rate := w.all.bytesPerSecond.Load()
	if rate == 0 {
		return w.Conn.Write(p)
	}
	for packet := range slices.Chunk(p, 1<<10) {
		time.Sleep(time.Duration(len(packet)) * time.Second / time.Duration(rate))
		if _, err := w.Conn.Write(packet); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

func (w *wireConn) Read(p []byte) (int, error) {
	for {
		n, err := w.Conn.Read(p)
		if err != nil {
			return 0, err
		}
		time.Sleep(time.Millisecond)
		if w.loseResponse.Load() {
			return 0, net.ErrClosed
		} else if !w.dead.Load() {
			return n, nil
		}
	}
}

func (w *wireConn) Close() error {
	w.all.mu.Lock()
	delete(w.all.open, w)
	w.all.mu.Unlock()
	return w.Conn.Close()
}
