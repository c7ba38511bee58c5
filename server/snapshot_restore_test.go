package server_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// blockedOpenSnapshots is a snapshot store whose Open blocks until a channel is closed.
type blockedOpenSnapshots struct {
	persistentlog.Snapshots
	release <-chan struct{}
}

func (s blockedOpenSnapshots) Open(meta raft.SnapshotMeta, offset int64) (io.ReadCloser, error) {
	<-s.release
	return s.Snapshots.Open(meta, offset)
}

// A server that is still restoring cannot serve clients, so it leaves leadership to the others. A single server also
// waits, so that it commits nothing that it would have to keep for its machine.
func TestRestoringServerDoesNotBecomeLeader(t *testing.T) {
	for _, servers := range []int{3, 1} {
		inBubble(t, func(t *testing.T) {
			until, held := make(chan struct{}), raft.ServerID(0)
			c := newCluster(t, servers, func(c *cluster) {
				c.options = func(o *server.Options) {
					if id, err := o.Log.Identity(); err == nil && id.Server == held {
						o.Snapshots = blockedOpenSnapshots{o.Snapshots, until}
					}
				}
			}).start()
			m := c.members[0]
			c.makeLeader(m)
			c.propose("before")
			c.awaitSameState()
			for _, each := range c.members {
				require.NoError(t, each.server.TakeSnapshot(t.Context(), group))
			}
			for k := range c.members {
				c.members[len(c.members)-1-k].stop()
			}
			held = m.id
			for _, each := range c.members {
				each.start()
			}
			if servers > 1 {
				require.NotSame(t, m, c.leader())
				c.propose("meanwhile")
				require.NoError(t, c.leader().server.StepDown(t.Context(), group))
				require.NotSame(t, m, c.leader())
			} else {
				time.Sleep(20 * electionTimeoutMax)
				require.NotEqual(t, raft.RoleLeader, m.status().Role)
			}
			close(until)
			c.makeLeader(m)
			c.propose("after")
			c.awaitSameState()
		})
	}
}

// slowQueryLedger needs a millisecond for each query.
type slowQueryLedger struct{ ledger }

func (s *slowQueryLedger) Query([]byte) ([]byte, error) {
	time.Sleep(time.Millisecond)
	return nil, nil
}

// Stale reads that fill a follower's inbox must not block the leader's entries.
func TestStaleReadsDoNotBlockReplication(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) {
				o.CommandBytesMax, o.BlockBytesMax, o.InboxBytesMax = 4<<10, 16<<10, 64<<10
			}
			c.machine = func(*member) statemachine.StateMachine { return new(slowQueryLedger) }
		}).start()
		c.propose("before")
		lead := c.leader()
		ctx, stop := context.WithCancel(t.Context())
		var readers sync.WaitGroup
		for _, m := range c.others(lead) {
			for range 300 {
				readers.Go(func() {
					q := []byte(strings.Repeat("q", 200))
					for ctx.Err() == nil {
						if _, err := m.server.QueryLocal(ctx, group, q); err != nil {
							time.Sleep(500 * time.Microsecond) // the server is busy, so retry soon
						}
					}
				})
			}
		}
		for range 3 {
			_, err := lead.server.Propose(t.Context(), group, []byte(strings.Repeat("c", 3000)))
			require.NoError(t, err)
		}
		stop()
		readers.Wait()
	})
}

// failingRestore is a machine whose Restore fails after it has replaced part of the state.
type failingRestore struct {
	ledger
	queryStarted, releaseQuery chan struct{} // a slow Query closes the first channel and waits for the second
	panics                     bool
}

func (h *failingRestore) Query(q []byte) ([]byte, error) {
	if string(q) == "slow" {
		close(h.queryStarted)
		<-h.releaseQuery
	}
	return h.ledger.Query(nil)
}

func (h *failingRestore) Restore(r io.Reader) error {
	if _, err := io.ReadAll(r); err != nil {
		return err
	}
	h.mu.Lock()
	h.entries = []string{"half of a state"}
	h.mu.Unlock()
	if h.panics {
		panic("half way")
	}
	return errors.New("its disk is full")
}

// Queries that are queued behind a failing restore run before the turn that stops the replica. They must not see the
// partial state.
func TestQueriesNeverSeeTheStateOfAFailedRestore(t *testing.T) {
	for _, panics := range []bool{false, true} {
		t.Run(fmt.Sprintf("panics=%t", panics), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				h := &failingRestore{queryStarted: make(chan struct{}), releaseQuery: make(chan struct{}), panics: panics}
				c := newCluster(t, 3, withSnapshotLimits(10_000, 1), func(c *cluster) {
					c.machine = func(m *member) statemachine.StateMachine {
						if m.id == 3 {
							return h
						}
						return new(ledger)
					}
				}).start()
				c.propose("first")
				far := c.members[2]
				c.makeLeader(c.members[0])
				c.isolate(far)
				for k := range 60 {
					c.propose(fmt.Sprintf("%d %s", k, strings.Repeat("x", 1000)))
				}
				time.Sleep(time.Second)
				far.server.SubmitLocal(group, []byte("slow"), completion(func(_ []byte, err error) { require.NoError(t, err) }))
				<-h.queryStarted // the apply queue is now blocked, so the next jobs run as one batch
				first := far.status().First
				c.net.Heal()
				for far.status().First == first { // the snapshot is not installed yet
					time.Sleep(10 * time.Millisecond)
				}
				time.Sleep(electionTimeoutMax / 2) // after a longer wait, the follower would refuse the reads as behind
				answers := make(chan error, 5)
				for range cap(answers) {
					far.server.SubmitLocal(group, nil, completion(func(result []byte, err error) {
						if err == nil {
							err = fmt.Errorf("answered: %q", result)
						}
						answers <- err
					}))
				}
				close(h.releaseQuery)
				for range cap(answers) {
					require.ErrorIs(t, <-answers, server.ErrFenced)
				}
			})
		})
	}
}

// A stale read causes no turn, and an idle group may never have another one. So finished reads must not wait in the
// inbox.
func TestLocalReadsDoNotAccumulateInTheInbox(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose("a")
		s := c.leader().server
		time.Sleep(time.Second)
		for range 1000 {
			_, err := s.QueryLocal(t.Context(), group, nil)
			require.NoError(t, err)
		}
		require.Less(t, server.FinishedJobs(s, group), 10)
	})
}
