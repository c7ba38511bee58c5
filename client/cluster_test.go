package client_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// largeResultBytes is the size of the result of a command that begins with "large", and of the query "large".
const largeResultBytes = 5 << 20

// countingMachine counts how often each command was executed, and returns that count as the result.
type countingMachine struct {
	mu     sync.Mutex
	counts map[string]int
	gate   atomic.Pointer[chan struct{}] // if set, Apply blocks until the channel is closed
}

func (m *countingMachine) Apply(e statemachine.Entry) []byte {
	if gate := m.gate.Load(); gate != nil {
		<-*gate
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.counts[string(e.Command)]++
	if bytes.HasPrefix(e.Command, []byte("echo")) {
		return echoOf(e.Index, e.Command)
	}
	if bytes.HasPrefix(e.Command, []byte("large")) {
		return make([]byte, largeResultBytes)
	}
	return fmt.Append(nil, m.counts[string(e.Command)])
}

// echoOf returns the result of a command that begins with "echo".
func echoOf(index uint64, command []byte) []byte { return fmt.Appendf(nil, "%d %s", index, command) }

func (m *countingMachine) Query(q []byte) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(q) == 0 {
		return nil, errors.New("count what?")
	}
	if string(q) == "large" {
		return make([]byte, largeResultBytes), nil
	}
	return fmt.Append(nil, m.counts[string(q)]), nil
}

func (m *countingMachine) copyCounts() map[string]int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.counts)
}

func (m *countingMachine) Snapshot() (statemachine.Snapshot, error) {
	b, err := json.Marshal(m.copyCounts())
	return countingSnapshot{bytes.NewReader(b)}, err
}

func (m *countingMachine) Restore(r io.Reader) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.counts = map[string]int{}
	return json.NewDecoder(r).Decode(&m.counts)
}

type countingSnapshot struct{ *bytes.Reader }

func (countingSnapshot) Close() error { return nil }

// testCluster is three real servers on an in-memory network.
type testCluster struct {
	t       *testing.T
	net     *memnet.Network
	servers []*testServer
	serving sync.WaitGroup

	keepsLevel           bool
	privateDefaultGroups bool // each server is the only member of its own group 1
}

type testServer struct {
	id      raft.ServerID
	runs    uint64
	log     *memlog.Log
	files   *persistentlog.Files
	dir     string
	machine *countingMachine
	server  *server.Server
}

func withCluster(t *testing.T, story func(t *testing.T, h *testCluster), change ...func(*testCluster)) {
	bubble.Test(t, func(t *testing.T) {
		h := newStoppedCluster(t, 0)
		for _, f := range change {
			f(h)
		}
		for _, r := range h.servers {
			h.start(r)
		}
		story(t, h)
	})
}

// newStoppedCluster formats the servers. All clusters have the same id, but each installation has its own history.
func newStoppedCluster(t *testing.T, installation byte) *testCluster {
	h := &testCluster{t: t, net: memnet.New(1)}
	for id := raft.ServerID(1); id <= 3; id++ {
		identity := persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: id, Store: raft.StoreID{byte(id), installation}}
		h.servers = append(h.servers, &testServer{id: id, log: memlog.New(identity), dir: testcluster.MemoryDir(t)})
	}
	t.Cleanup(func() {
		for _, r := range h.servers {
			h.stop(r)
		}
		h.serving.Wait()
		require.NoError(t, h.net.Err())
	})
	return h
}

func (h *testCluster) start(r *testServer) {
	files, err := persistentlog.OpenFiles(r.dir, persistentlog.FilesOptions{})
	require.NoError(h.t, err)
	identity, err := r.log.Identity()
	require.NoError(h.t, err)
	var initialMembers []raft.Member
	for id := raft.ServerID(1); id <= 3; id++ {
		initialMembers = append(initialMembers, raft.Member{ID: id, Address: memnet.Address(id)})
	}
	if h.privateDefaultGroups {
		initialMembers = initialMembers[r.id-1 : r.id]
	}
	r.runs++
	r.files, r.machine = files, &countingMachine{counts: map[string]int{}}
	r.server, err = server.Open(server.Options{
		Log: r.log, Snapshots: files, Seed: uint64(r.id)*100 + r.runs, Workers: 2,
		Transport: h.net.Transport(transport.Local{
			Cluster: identity.Cluster, Server: r.id, Store: identity.Store, Run: raft.RunID(uint64(r.id)<<32 + r.runs),
		}),
		Group: server.GroupOptions{
			ID: raft.DefaultGroup, StateMachine: r.machine, Founders: initialMembers, InternalKeepsLevel: h.keepsLevel,
			Limits: raft.GroupLimits{SessionExpiryNanos: int64(time.Minute), ResultBytesMax: largeResultBytes},
		},
	})
	require.NoError(h.t, err)
	listener, err := h.net.Listen(r.id)
	require.NoError(h.t, err)
	h.serving.Go(func() {
		if err := r.server.Serve(listener); !errors.Is(err, server.ErrClosed) {
			h.t.Errorf("server %d: %v", r.id, err)
		}
	})
}

// stop closes a server and keeps its disk.
func (h *testCluster) stop(r *testServer) { h.stopWith(r, (*server.Server).Close) }

func (h *testCluster) stopWith(r *testServer, end func(*server.Server) error) {
	if r.server == nil {
		return
	}
	require.NoError(h.t, end(r.server))
	require.NoError(h.t, r.files.Close())
	var err error
	r.log, err = r.log.Reopen()
	require.NoError(h.t, err)
	r.server = nil
}

// crash stops a server and discards the data that it had not synced.
func (h *testCluster) crash(r *testServer, seed uint64) {
	// Writes fail before the copy is taken. Otherwise the server could act on a save that the copy lacks.
	powerCut := errors.New("power cut")
	for _, call := range []memlog.Call{memlog.CallSave, memlog.CallCompact, memlog.CallDestroy} {
		r.log.Fail(call, 1, powerCut)
	}
	kept := r.log.CrashCopy(seed)
	h.stopWith(r, func(s *server.Server) error {
		if err := s.CloseNow(); !errors.Is(err, powerCut) {
			return err
		}
		return nil
	})
	r.log = kept
}

// leader returns the current leader, or nil if there is none.
func (h *testCluster) leader() *testServer {
	for _, r := range h.servers {
		if r.server == nil {
			continue
		}
		if st, ok := r.server.GroupStatus(raft.DefaultGroup); ok && st.Role == raft.RoleLeader {
			return r
		}
	}
	return nil
}

func (h *testCluster) client(o client.Options) *client.Client {
	o.Servers = []string{memnet.Address(1), memnet.Address(2), memnet.Address(3)}
	o.Dial, o.Seed = h.net.DialAddress, max(o.Seed, 1)
	return openClient(h.t, o)
}

func TestPipelinedCommandsAreAppliedOnceWhileLeadersDie(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		c := h.client(client.Options{})
		const callers, each = 300, 10
		var done sync.WaitGroup
		for g := range callers {
			done.Go(func() {
				for i := range each {
					result, err := c.Propose(t.Context(), fmt.Append(nil, g, "/", i))
					if err != nil || string(result) != "1" {
						t.Errorf("%d/%d: %q, %v", g, i, result, err)
					}
					time.Sleep(time.Duration(g%7) * 100 * time.Millisecond)
				}
			})
		}
		for kill := range uint64(3) {
			time.Sleep(time.Second)
			if leader := h.leader(); leader != nil {
				h.crash(leader, kill)
				time.Sleep(time.Second)
				h.start(leader)
			}
		}
		done.Wait()
		for g := range callers {
			for i := range each {
				n, err := c.Query(t.Context(), fmt.Append(nil, g, "/", i))
				require.NoError(t, err)
				require.Equal(t, "1", string(n), "%d/%d", g, i)
			}
		}
		time.Sleep(time.Second)
		for _, r := range h.servers {
			require.Equal(t, h.servers[0].machine.copyCounts(), r.machine.copyCounts(), "server %d", r.id)
			require.Len(t, r.machine.copyCounts(), callers*each)
		}
	})
}

// The client must find the other servers through the member list in hello.
func TestClientKeepsWorkingAfterItsOnlyConfiguredServerStops(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		first := h.servers[0]
		for h.leader() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		if leader := h.leader(); leader != first {
			require.NoError(t, leader.server.TransferLeadership(t.Context(), raft.DefaultGroup, first.id))
		}
		c := openClient(h.t, client.Options{Servers: []string{memnet.Address(first.id)}, Dial: h.net.DialAddress, Seed: 1})
		_, err := c.Propose(t.Context(), []byte("x"))
		require.NoError(t, err)
		h.stopWith(first, (*server.Server).CloseNow)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		result, err := c.Propose(ctx, []byte("x"))
		require.NoError(t, err)
		require.Equal(t, "2", string(result))
	})
}

func TestStatusAndMembershipCallsWorkAgainstRealServers(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		c := h.client(client.Options{Cluster: raft.ClusterID{1}})
		_, err := c.Propose(t.Context(), []byte("x"))
		require.NoError(t, err)
		_, err = c.Query(t.Context(), nil)
		require.ErrorIs(t, err, client.ErrQuery)
		require.ErrorContains(t, err, "count what?")
		local, err := c.QueryLocal(t.Context(), []byte("x"))
		require.NoError(t, err)
		require.Equal(t, "1", string(local))
		require.NoError(t, c.Barrier(t.Context()))
		status, err := c.Status(t.Context())
		require.NoError(t, err)
		require.Equal(t, "leader", status.Groups[0].Role)
		require.Equal(t, status.Server, status.Groups[0].Leader)
		require.Equal(t, memnet.Address(status.Server), status.Groups[0].LeaderAddress)
		members, err := c.Members(t.Context())
		require.NoError(t, err)
		require.Len(t, members.Membership.Voters, 3)
		require.Empty(t, members.Membership.Learners)
		require.Equal(t, raft.ServerID(1), members.Membership.Voters[0].ID)
		require.False(t, members.Membership.Voters[0].Store.IsZero())
		require.Equal(t, members.Membership, status.Groups[0].Membership.Membership)
		require.Len(t, status.Groups[0].Progress, 2)
		gone := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: raft.Member{ID: 3}}}}
		plan, err := c.PlanMembership(t.Context(), gone)
		require.NoError(t, err)
		require.NoError(t, plan.Refused)
		require.Equal(t, members, plan.From)
		require.Equal(t, [3]int{1, 0, 0}, [3]int{plan.Before, plan.During, plan.After})
		require.NoError(t, c.TransferLeadership(t.Context(), 2))
		at, err := c.ChangeMembership(t.Context(), gone)
		require.NoError(t, err)
		require.Len(t, at.Membership.Voters, 2)
		again, err := c.ChangeMembership(t.Context(), gone)
		require.NoError(t, err)
		require.Equal(t, at, again)
		gone.Changes[0].Kind = raft.ChangePromote
		_, err = c.ChangeMembership(t.Context(), gone)
		require.ErrorIs(t, err, client.ErrChangeImpossible)
		plan, err = c.PlanMembership(t.Context(), gone)
		require.NoError(t, err)
		require.ErrorIs(t, plan.Refused, client.ErrChangeImpossible)
		require.NoError(t, c.StepDown(t.Context()))
		_, err = c.Propose(t.Context(), make([]byte, 3<<20))
		require.ErrorIs(t, err, client.ErrTooLarge)
		require.NotErrorIs(t, err, client.ErrUnknown)
	})
}

// Keep-alives carry an idle session past its expiry. Closing the client closes the session on the servers.
func TestIdleSessionIsKeptAliveAndClosedAtTheEnd(t *testing.T) {
	slowtest.Mark(t)
	withCluster(t, func(t *testing.T, h *testCluster) {
		c := h.client(client.Options{})
		_, err := c.Propose(t.Context(), []byte("a"))
		require.NoError(t, err)
		time.Sleep(5 * time.Minute)
		_, err = c.Propose(t.Context(), []byte("a"))
		require.NoError(t, err)
		sessions := func() int64 {
			st, _ := h.leader().server.GroupStatus(raft.DefaultGroup)
			return st.Sessions
		}
		require.EqualValues(t, 1, sessions())
		require.Equal(t, 2, h.leader().machine.copyCounts()["a"])
		require.NoError(t, c.Close())
		time.Sleep(time.Second)
		require.EqualValues(t, 0, sessions())
	})
}

func TestProposalWithoutAMajorityReturnsErrUnknown(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		c := h.client(client.Options{})
		_, err := c.Propose(t.Context(), []byte("a"))
		require.NoError(t, err)
		leader := h.leader()
		for _, r := range h.servers {
			if r != leader {
				h.stop(r)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err = c.Propose(ctx, []byte("b"))
		require.ErrorIs(t, err, client.ErrUnknown)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = c.Query(ctx, []byte("a"))
		require.ErrorIs(t, err, client.ErrNotSent)
		for _, r := range h.servers {
			if r != leader {
				h.start(r)
			}
		}
		n, err := c.Query(t.Context(), []byte("b"))
		require.NoError(t, err)
		require.Contains(t, []string{"0", "1"}, string(n))
	})
}

func TestClientReachesAServerInTheSameProcessThroughAPipe(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		dial := func(_ context.Context, address string) (net.Conn, error) {
			for _, r := range h.servers {
				if memnet.Address(r.id) == address {
					ours, theirs := net.Pipe()
					go r.server.ServeConn(theirs)
					return ours, nil
				}
			}
			return nil, errors.New("no such server")
		}
		c := openClient(t, client.Options{Servers: []string{memnet.Address(2)}, Dial: dial})
		result, err := c.Propose(t.Context(), []byte("x"))
		require.NoError(t, err)
		require.Equal(t, "1", string(result))
		require.NoError(t, c.Close())
	})
}

func TestClientAcceptsEveryResultThatTheClusterAllows(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		c := h.client(client.Options{})
		result, err := c.Propose(t.Context(), []byte("large"))
		require.NoError(t, err)
		require.Equal(t, largeResultBytes, len(result))
		result, err = c.Query(t.Context(), []byte("large"))
		require.NoError(t, err)
		require.Equal(t, largeResultBytes, len(result))
	})
}

func TestResultAboveTheClientsLimitFailsOnlyItsOwnCall(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		for _, sessionless := range []bool{false, true} {
			c := h.client(client.Options{ResponseBytesMax: 100, Sessionless: sessionless})
			require.NoError(t, c.Barrier(t.Context()))
			command := fmt.Appendf(nil, "large %t", sessionless)
			_, err := c.Propose(t.Context(), command)
			require.ErrorIs(t, err, client.ErrResultTooLarge)
			require.NotErrorIs(t, err, client.ErrUnknown)
			require.ErrorContains(t, err, "at most 100; raise its ResponseBytesMax")
			status, _ := h.leader().server.GroupStatus(raft.DefaultGroup)
			require.Equal(t, status.Commit, c.Seen(), "later reads reflect the command")

			var calls sync.WaitGroup
			for i := range 10 {
				calls.Go(func() {
					if _, err := c.Query(t.Context(), []byte("large")); !errors.Is(err, client.ErrResultTooLarge) {
						t.Errorf("query %d: %v", i, err)
					}
				})
				calls.Go(func() {
					if _, err := c.Propose(t.Context(), fmt.Append(nil, "small", sessionless, i)); err != nil {
						t.Errorf("command %d: %v", i, err)
					}
				})
			}
			calls.Wait()
			count, err := c.Query(t.Context(), command)
			require.NoError(t, err)
			require.Equal(t, "1", string(count))
			_, err = c.Status(t.Context())
			require.ErrorIs(t, err, client.ErrResultTooLarge)
		}
	})
}

func TestBackupAboveTheClientsLimitFailsWithoutRetrying(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		c := h.client(client.Options{ResponseBytesMax: 5000})
		_, err := c.Propose(t.Context(), bytes.Repeat([]byte("k"), 200_000))
		require.NoError(t, err)
		began := time.Now()
		_, err = c.Backup(t.Context(), io.Discard, client.BackupOptions{})
		require.ErrorContains(t, err, "at most 5000; raise its ResponseBytesMax")
		require.Less(t, time.Since(began), 5*time.Second)
	})
}

func TestCallsSucceedWhenTheFirstServerHasAStuckStateMachine(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		healthy := h.client(client.Options{})
		require.NoError(t, healthy.Barrier(t.Context()))
		stuck, gate := h.servers[int(h.leader().id)%len(h.servers)], make(chan struct{})
		stuck.machine.gate.Store(&gate)
		defer close(gate)
		_, err := healthy.Propose(t.Context(), []byte("x"))
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for seed := range uint64(12) { // the seed selects the first server
			c := h.client(client.Options{Seed: seed + 1, ReadFrom: client.ReadFrom(seed % 2)})
			_, err := c.QueryLocal(ctx, []byte("x"))
			require.NoError(t, err)
			count, err := c.Query(ctx, []byte("x"))
			require.NoError(t, err)
			require.Equal(t, "1", string(count))
			_, err = c.Propose(ctx, []byte("y"))
			require.NoError(t, err)
		}
		status, _ := stuck.server.GroupStatus(raft.DefaultGroup)
		require.Positive(t, status.Reads.Behind, "some reads began at the stuck server")
	})
}

// One client increments a counter while others read it from random servers. Each reader checks its result against the
// increments that had been acknowledged when the query began.
func TestReadsMeetTheirConsistencyLevelWhileServersCrash(t *testing.T) {
	slowtest.Mark(t)
	withCluster(t, func(t *testing.T, h *testCluster) {
		require.NoError(t, h.net.SetFaults(memnet.Faults{DelayMax: 5 * time.Millisecond, Loss: 0.01}))
		writer := h.client(client.Options{ReadFrom: client.ReadAny, Seed: 100})
		var answered atomic.Int64
		history := struct {
			sync.Mutex
			at []time.Time // at[i] is when increment i+1 was acknowledged
		}{}
		before := func(limit time.Time) int64 {
			history.Lock()
			defer history.Unlock()
			n, _ := slices.BinarySearchFunc(history.at, limit, time.Time.Compare)
			return int64(n)
		}
		var over atomic.Bool
		var callers sync.WaitGroup
		callers.Go(func() {
			for !over.Load() {
				result, err := writer.Propose(t.Context(), []byte("n"))
				if err != nil {
					t.Errorf("propose: %v", err)
					return
				}
				n, _ := strconv.ParseInt(string(result), 10, 64)
				answered.Store(n)
				history.Lock()
				history.at = append(history.at, time.Now())
				history.Unlock()
				own, err := writer.Query(t.Context(), []byte("n"), client.Consistency{Level: client.Bounded, MinIndex: 1})
				if saw, _ := strconv.ParseInt(string(own), 10, 64); err != nil || saw < n {
					t.Errorf("the writer does not see its own %d, but %q, %v", n, own, err)
				}
			}
		})
		const age = 300 * time.Millisecond
		for k := range 8 {
			reader := h.client(client.Options{ReadFrom: client.ReadAny, Seed: uint64(k + 1)})
			callers.Go(func() {
				last := int64(0)
				for i := 0; !over.Load(); i++ {
					began, floor := time.Now(), answered.Load()
					c := []client.Consistency{
						{}, {Level: client.Lease}, {Level: client.Bounded, MaxAge: age}, {Level: client.Bounded, MinIndex: 1},
					}[i%4]
					switch {
					case c.MaxAge > 0:
						floor = max(last, before(began.Add(-age)))
					case c.Level == client.Bounded:
						floor = last
					}
					got, err := reader.Query(t.Context(), []byte("n"), c)
					saw, _ := strconv.ParseInt(string(got), 10, 64)
					if err != nil || saw < floor {
						t.Errorf("reader %d, %v: saw %q, want at least %d: %v", k, c, got, floor, err)
						return
					}
					last = max(last, saw)
					time.Sleep(time.Millisecond)
				}
			})
		}
		for kill := range uint64(6) {
			time.Sleep(2 * time.Second)
			r := h.servers[kill%3]
			if leader := h.leader(); leader != nil && kill%2 == 0 {
				r = leader
			}
			h.crash(r, kill)
			time.Sleep(2 * time.Second)
			h.start(r)
		}
		time.Sleep(time.Second)
		over.Store(true)
		callers.Wait()
		require.Greater(t, answered.Load(), int64(500))
	})
}

// With many clients, every server answers queries, and followers answer them without redirecting to the leader.
func TestReadAnySpreadsQueriesOverAllServers(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		c := h.client(client.Options{})
		_, err := c.Propose(t.Context(), []byte("x"))
		require.NoError(t, err)
		index := c.Seen()
		require.Positive(t, index)
		for seed := range uint64(30) {
			reader := h.client(client.Options{ReadFrom: client.ReadAny, Seed: seed + 1})
			for range 10 {
				got, err := reader.Query(t.Context(), []byte("x"), client.Consistency{Level: client.Bounded, MinIndex: index})
				require.NoError(t, err)
				require.Equal(t, "1", string(got))
			}
			require.GreaterOrEqual(t, reader.Seen(), index)
		}
		var sum uint64
		for _, r := range h.servers {
			st, _ := r.server.GroupStatus(raft.DefaultGroup)
			require.Greater(t, st.Reads.Bounded, uint64(30), fmt.Sprint("server ", r.id))
			sum += st.Reads.Bounded
		}
		require.EqualValues(t, 300, sum, "each query was answered by the server that was asked first")
	})
}

// A server stops reading a connection, pings included, when too many request bytes are pending. The client must stay
// below that limit. Otherwise it would drop a server that is executing a slow command, and resend everything.
func TestClientStaysConnectedDuringASlowCommand(t *testing.T) {
	slowtest.Mark(t)
	withCluster(t, func(t *testing.T, h *testCluster) {
		var dials atomic.Int64
		c := openClient(t, client.Options{
			Servers: []string{memnet.Address(1), memnet.Address(2), memnet.Address(3)}, Seed: 1,
			Dial: func(ctx context.Context, address string) (net.Conn, error) {
				dials.Add(1)
				return h.net.DialAddress(ctx, address)
			},
		})
		_, err := c.Propose(t.Context(), []byte("first"))
		require.NoError(t, err)
		time.Sleep(40 * time.Second) // The client opens its spare connections, in virtual time.
		before := dials.Load()
		gate := make(chan struct{})
		for _, r := range h.servers {
			r.machine.gate.Store(&gate)
		}
		var done sync.WaitGroup
		for range 200 {
			done.Go(func() {
				if _, err := c.Propose(t.Context(), make([]byte, 200<<10)); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(10 * time.Second)
		close(gate)
		done.Wait()
		require.Equal(t, before, dials.Load(), "the client opened no further connection")
	})
}
