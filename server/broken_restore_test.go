package server_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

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
