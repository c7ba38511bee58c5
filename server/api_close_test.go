package server_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// lessThanAnElection is half of the minimum election timeout. An operation that is faster cannot have waited for an
// election timeout.
const lessThanAnElection = 150 * time.Millisecond

// transferOutcome returns the error of the only EventTransferEnded that a closed server has emitted.
func transferOutcome(t *testing.T, events *server.Subscription) (err error) {
	reported := 0
	for e := range events.Events() {
		if e.Kind == server.EventTransferEnded {
			reported++
			err = e.Err
		}
	}
	require.Equal(t, 1, reported)
	return err
}

func TestCloseTransfersLeadershipFirst(t *testing.T) {
	for _, members := range []int{2, 3, 5} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, members).start()
				c.propose("before")
				old := c.leader()
				term := old.status().Term
				others := c.others(old)
				begun := time.Now()
				old.stop()
				require.Less(t, time.Since(begun), lessThanAnElection)
				leads := 0
				for _, m := range others {
					st := m.status()
					if st.Role == raft.RoleLeader {
						leads++
						require.Equal(t, term+1, st.Term)
					}
					// a server whose vote was not needed may not know the new term yet
					require.LessOrEqual(t, st.Term, term+1)
				}
				require.Equal(t, 1, leads, "when Close has returned another server leads")
				if members > 2 { // a two-server group has no majority after one has closed
					require.Equal(t, "2", c.propose("after"))
					require.Less(t, time.Since(begun), lessThanAnElection)
				}
			})
		})
	}
}

func TestCloseDoesNotWaitIfAllFollowersHaveCrashed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		for _, m := range c.others(leader) {
			m.crash(1)
		}
		time.Sleep(100 * time.Millisecond) // the transport reports the crashes before any timeout expires
		begun := time.Now()
		leader.stop()
		require.Zero(t, time.Since(begun))
	})
}

// The followers may stop at the same moment at which the leader starts to look for a successor.
func TestCloseAbortsTheTransferWhenTheFollowersStop(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		for _, m := range c.others(leader) {
			m.stop()
		}
		events := leader.server.Events(10_000)
		begun := time.Now()
		leader.stop()
		require.Less(t, time.Since(begun), lessThanAnElection, "the network tells that they are gone")
		require.ErrorIs(t, transferOutcome(t, events), server.ErrTransferFailed)
	})
}

// An isolated leader steps down by itself, and then has no successor to wait for.
func TestCloseAbortsTheTransferWhenLeadershipIsLost(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		c.isolate(leader)
		events := leader.server.Events(10_000)
		begun := time.Now()
		leader.stop()
		require.LessOrEqual(t, time.Since(begun), 600*time.Millisecond, "an election timeout of silence and no longer")
		require.ErrorIs(t, transferOutcome(t, events), server.ErrUnknown)
		c.net.Heal()
		c.propose("after")
	})
}

func TestTransferByAnIsolatedLeaderIsUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		c.isolate(leader)
		require.ErrorIs(t, leader.server.TransferLeadership(t.Context(), group, c.others(leader)[0].id), server.ErrUnknown)
		require.NotEqual(t, raft.RoleLeader, leader.status().Role)
	})
}

// The whole cluster is stopped, one server after another. The last successor cannot win its election.
func TestCloseWaitsAtMostTwoElectionTimeoutsIfNoServerCanWin(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 5).start()
		c.propose("before")
		leader := c.leader()
		for _, m := range c.others(leader)[:3] {
			m.stop()
		}
		begun := time.Now()
		leader.stop()
		require.LessOrEqual(t, time.Since(begun), 2*600*time.Millisecond)
	})
}

func TestCloseWaitsAtMostTwoElectionTimeoutsForASuccessor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		c.isolate(leader)
		answers := make(chan error, 1)
		leader.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("no quorum")},
			completion(func(_ []byte, err error) { answers <- err }))
		begun := time.Now()
		leader.stop()
		require.LessOrEqual(t, time.Since(begun), 1200*time.Millisecond)
		require.ErrorIs(t, <-answers, server.ErrUnknown)
		c.net.Heal()
		c.propose("after")
	})
}

// CloseNow leaves it to the other servers to notice that the leader is gone, as after a crash.
func TestCloseNowDoesNotTransferLeadership(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		c.awaitSameState() // The commit needed only one follower; the other may not know the term yet.
		leader := c.leader()
		term := leader.status().Term
		leader.stopBy((*server.Server).CloseNow)
		synctest.Wait()
		for _, m := range c.others(leader) {
			require.Equal(t, term, m.status().Term)
			require.Equal(t, raft.RoleFollower, m.status().Role)
		}
		c.propose("after")
	})
}

// While Close transfers leadership, each proposal is either executed or refused.
func TestProposalsDuringCloseAreCompleted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		s := leader.server
		closed := make(chan struct{})
		var executed, refused int
		go func() {
			defer close(closed)
			leader.stop()
		}()
		for n := range 1000 {
			_, err := s.Propose(t.Context(), group, fmt.Appendf(nil, "n%d", n))
			switch {
			case err == nil:
				executed++
			case errors.Is(err, server.ErrClosed):
				<-closed
				if errors.Is(err, server.ErrUnknown) {
					refused++ // the server closed after it had appended the command, so the others may execute it
				}
				c.awaitSameState()
				commands := ledgerOf(c.leader().machine).commands()
				require.GreaterOrEqual(t, len(commands), 1+executed)
				require.Less(t, len(commands), 1+executed+refused+1)
				return
			default:
				refused++
				time.Sleep(time.Millisecond)
			}
		}
		t.Fatal("it never closes")
	})
}

// slowIO is a ledger with a large snapshot that it transfers slowly. It returns the first error of its reader or writer.
type slowIO struct {
	ledger
	control *slowIOControl
}

// slowIOControl makes one call of a slowIO slow, and reports when that call begins.
type slowIOControl struct {
	method atomic.Value // "write", "restore", "apply", "query", "read" or "fetch"
	skip   atomic.Int32 // the number of calls of that method that stay fast
	began  chan struct{}
}

const slowIOPieces, slowIOPieceBytes = 30, 64 << 10

// delay returns how long a call pauses for each unit of its work.
func (c *slowIOControl) delay(method string) time.Duration {
	if c.method.Load() != method || c.skip.Add(-1) >= 0 {
		return 0
	}
	select {
	case c.began <- struct{}{}:
	default:
	}
	return time.Second
}

func (m *slowIO) Apply(e statemachine.Entry) []byte {
	time.Sleep(m.control.delay("apply"))
	return m.ledger.Apply(e)
}

func (m *slowIO) Query(q []byte) ([]byte, error) {
	time.Sleep(m.control.delay("query"))
	return m.ledger.Query(q)
}

func (m *slowIO) Snapshot() (statemachine.Snapshot, error) {
	state, err := m.ledger.Snapshot()
	return slowIOImage{state, m.control}, err
}

// skipPadding reads the bytes that slowIOImage writes in front of the ledger's state.
func (c *slowIOControl) skipPadding(r io.Reader) error {
	delay := c.delay("restore")
	for range slowIOPieces {
		if _, err := io.CopyN(io.Discard, r, slowIOPieceBytes); err != nil {
			return err
		}
		time.Sleep(delay)
	}
	return nil
}

func (m *slowIO) Restore(r io.Reader) error {
	if err := m.control.skipPadding(r); err != nil {
		return err
	}
	return m.ledger.Restore(r)
}

// durableSlowIO is the durable counterpart of slowIO.
type durableSlowIO struct {
	durableLedger
	control *slowIOControl
}

func (m *durableSlowIO) Snapshot() (statemachine.Snapshot, error) {
	state, err := m.ledger.Snapshot()
	return slowIOImage{state, m.control}, err
}

func (m *durableSlowIO) RestoreDurable(r io.Reader, index uint64, records []statemachine.Record) error {
	if err := m.control.skipPadding(r); err != nil {
		return err
	}
	return m.durableLedger.RestoreDurable(r, index, records)
}

type slowIOImage struct {
	statemachine.Snapshot
	control *slowIOControl
}

func (i slowIOImage) WriteTo(w io.Writer) (int64, error) {
	delay := i.control.delay("write")
	for range slowIOPieces {
		if _, err := w.Write(make([]byte, slowIOPieceBytes)); err != nil {
			return 0, err
		}
		time.Sleep(delay)
	}
	return i.Snapshot.WriteTo(w)
}

// slowSnapshotReads is a snapshot store whose readers are slow if the control selects the method "read".
type slowSnapshotReads struct {
	persistentlog.Snapshots
	control *slowIOControl
}

func (s slowSnapshotReads) Open(meta raft.SnapshotMeta, offset int64) (io.ReadCloser, error) {
	file, err := s.Snapshots.Open(meta, offset)
	return slowFile{file, s.control.delay("read")}, err
}

type slowFile struct {
	io.ReadCloser
	delay time.Duration
}

func (f slowFile) Read(p []byte) (int, error) {
	time.Sleep(f.delay)
	return f.ReadCloser.Read(p)
}

// Each job would take 30 s or more, and Close fails with ErrStuck after 10 s.
func TestCloseCancelsLongJobsAndTheServerStartsAgain(t *testing.T) {
	snapshot := func(m *member, _ []byte) { m.server.SubmitSnapshot(group, make(resultChannel, 1)) }
	restart := func(m *member, _ []byte) { m.stop(); m.start() }
	rollBack := func(m *member, taken []byte) {
		info, state := openBackupState(m.cluster.t, taken)
		operator, ended := m.cluster.newClient(), make(chan struct{})
		m.cluster.t.Cleanup(func() { <-ended })
		go func() {
			defer close(ended)
			_, _ = operator.Rollback(m.cluster.t.Context(), info, state, client.RollbackOptions{})
		}()
	}
	for _, job := range []struct {
		name, method string
		skip         int32
		begin        func(m *member, taken []byte)
		rolledBack   bool
	}{
		{name: "writing a snapshot", method: "write", begin: snapshot},
		{name: "verifying a snapshot for compaction", method: "read", begin: snapshot},
		{name: "beginning a backup", method: "write", begin: func(m *member, _ []byte) {
			m.server.SubmitBackup(group, false, make(resultChannel, 1))
		}},
		{name: "verifying a snapshot at the start", method: "read", begin: restart},
		{name: "restoring at the start", method: "restore", begin: restart},
		{name: "replaying the log", method: "apply", begin: restart},
		{name: "answering queries", method: "query", begin: func(m *member, _ []byte) {
			for range 100 {
				m.server.SubmitQuery(group, nil, make(resultChannel, 1))
			}
		}},
		{name: "trial restore of a rollback", method: "restore", begin: rollBack},
		{name: "return from a trial restore", method: "restore", skip: 1, begin: rollBack},
		{name: "final restore of a rollback", method: "restore", skip: 2, begin: rollBack, rolledBack: true},
	} {
		t.Run(job.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				control := &slowIOControl{began: make(chan struct{}, 1)}
				c := newCluster(t, 1, func(c *cluster) {
					c.machine = func(*member) statemachine.StateMachine { return &slowIO{control: control} }
					c.options = func(o *server.Options) { o.Snapshots = slowSnapshotReads{o.Snapshots, control} }
				}).start()
				m := c.members[0]
				c.propose("in the backup")
				taken, want := m.takeBackup(false), c.awaitSameState()
				for range 30 {
					c.propose("after the backup")
				}
				if !job.rolledBack {
					want = c.awaitSameState()
				}
				synctest.Wait()
				control.skip.Store(job.skip)
				control.method.Store(job.method)
				job.begin(m, taken)
				<-control.began

				closed, events := m.server, m.server.Events(1000)
				m.stop()
				require.ErrorIs(t, closed.Err(), server.ErrClosed, "a cancelled job is not a failure")
				for e := range events.Events() {
					require.NotEqual(t, server.EventProblem, e.Kind, "%v", e.Err)
				}
				files, err := filepath.Glob(filepath.Join(m.dir, "*", "*"))
				require.NoError(t, err)
				control.method.Store("")
				m.start()
				complete, err := m.files.List(group)
				require.NoError(t, err)
				require.Len(t, files, len(complete), "a cancelled job must leave no partial file")
				c.leader()
				require.Equal(t, want, c.awaitSameState())
				require.Empty(t, m.server.Status().Troubles)
			})
		})
	}
}

// A follower is closed again and again at random moments while it catches up, with one kind of job slowed down. Each
// Close must succeed, and the follower must end up with exactly the acknowledged commands.
func TestCloseAtRandomMomentsOfACatchUpLosesNothing(t *testing.T) {
	slowtest.Mark(t)
	for seed := range uint64(4) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				random, slow, fast := rand.New(rand.NewPCG(seed, 0)), new(slowIOControl), new(slowIOControl)
				var slowID raft.ServerID
				c := newCluster(t, 3, func(c *cluster) {
					var control *slowIOControl
					c.machine = func(m *member) statemachine.StateMachine {
						control = fast
						if m.id == slowID {
							control = slow
						}
						if seed%2 == 0 {
							return &slowIO{control: control}
						}
						return &durableSlowIO{durableLedger{disk: &m.disk}, control}
					}
					c.options = func(o *server.Options) {
						o.Snapshots, o.Transport = slowSnapshotReads{o.Snapshots, control}, slowChunks{o.Transport, control}
					}
				}).start()
				follower := c.others(c.leader())[0]
				follower.stop()
				slowID = follower.id
				var acknowledged []string
				for round := range 6 {
					for range 1 + random.IntN(2) { // two snapshots compact the log, so the follower must fetch one
						acknowledged = append(acknowledged, fmt.Sprint("command ", len(acknowledged)))
						c.propose(acknowledged[len(acknowledged)-1])
						require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group))
					}
					slow.method.Store([]string{"fetch", "read", "restore", "write"}[random.IntN(4)])
					follower.start()
					s := follower.server
					s.SubmitSnapshot(group, make(resultChannel, 1))
					time.Sleep(time.Duration(random.IntN(8000)) * time.Millisecond)
					follower.stop()
					require.ErrorIs(t, s.Err(), server.ErrClosed, "round %d", round)
				}
				slow.method.Store("")
				follower.start()
				c.awaitSameState()
				require.Equal(t, acknowledged, ledgerOf(follower.machine).commands())
			})
		})
	}
}

// slowChunks is a transport whose chunk requests take 20 s if the control selects the method "fetch".
type slowChunks struct {
	transport.Transport
	control *slowIOControl
}

func (s slowChunks) FetchChunk(ctx context.Context, from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	select {
	case <-time.After(20 * s.control.delay("fetch")):
		return s.Transport.FetchChunk(ctx, from, r)
	case <-ctx.Done():
		return transport.Chunk{}, ctx.Err()
	}
}
