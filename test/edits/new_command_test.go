package edits

import (
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// These tests run in virtual time, so they can tell a call that has waited from one that has not.

// atOnce is more than a command takes, and less than any timeout.
const atOnce = 50 * time.Millisecond

// withSlowCheck leaves server 1 as the leader of a rollout that lacks only the state check of server 3, which takes hashTime.
func withSlowCheck(t *testing.T, hashTime time.Duration, test func(*testing.T, *tableRollout)) {
	t.Helper()
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.upgradeTwoServers()
		o.stop(3, false)
		o.hashTimes[3] = hashTime
		o.start(3, withVersionedIndex)
		o.awaitReady(3)
		defer time.Sleep(6 * hashTime) // A server cannot close while it hashes.
		test(t, o)
	})
}

func (o *tableRollout) upgradeTwoServers() {
	for _, id := range []raft.ServerID{1, 2} {
		o.stop(id, false)
		o.start(id, withVersionedIndex)
		time.Sleep(checkTime)
	}
	require.NoError(o.t, o.Client().TransferLeadership(o.t.Context(), 1))
	o.send(gift) // A leader that has served no command would let all of them wait.
	time.Sleep(checkTime)
}

// startNote calls the new command, and returns once the leader has had time to answer.
func (o *tableRollout) startNote(ctx context.Context, to proposer, id int) <-chan error {
	outcome := make(chan error, 1)
	go func() {
		_, err := o.shop.note(ctx, to, id)
		outcome <- err
	}()
	time.Sleep(atOnce)
	synctest.Wait()
	return outcome
}

func (o *tableRollout) requireRejectedAtOnce(outcome <-chan error, reason string) {
	o.t.Helper()
	require.Len(o.t, outcome, 1, "the command waits")
	err := <-outcome
	require.ErrorIs(o.t, err, oarlock.ErrRejected)
	require.True(o.t, oarlock.NotApplied(err))
	require.ErrorContains(o.t, err, reason)
}

func (o *tableRollout) notes() map[int]bool {
	got, err := o.shop.stock.Ask(o.t.Context(), o.Client(), true)
	require.NoError(o.t, err)
	return got.Index
}

// proposerFunc lets a test send a command in another way, or change it.
type proposerFunc func(context.Context, []byte) ([]byte, error)

func (f proposerFunc) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return f(ctx, command)
}

// withoutClient submits commands to server 1, without a session.
func (o *tableRollout) withoutClient() proposer {
	s := o.Server(1)
	return proposerFunc(func(ctx context.Context, command []byte) ([]byte, error) {
		return s.Propose(ctx, raft.DefaultGroup, command)
	})
}

func TestOnlyANewCommandWaitsForTheCheckOfANewTable(t *testing.T) {
	const hashTime = 20 * time.Second
	withSlowCheck(t, hashTime, func(t *testing.T, o *tableRollout) {
		outcome := o.startNote(t.Context(), o.Client(), 1)
		began := time.Now()
		for range 300 { // These share the waiting command's session, until they have filled its window.
			_, err := o.shop.propose(t.Context(), o.Client(), request{gift, 1})
			require.NoError(t, err)
		}
		require.Empty(t, o.notes())
		require.Less(t, time.Since(began), 5*time.Second)

		unknown := oarlock.NewCommand(oarlock.ModelOf(&stock{}), "nose", func(*stock, oarlock.Entry, int) (bool, error) { return true, nil })
		type laterRequest struct{ Kind, Coupon string }
		later := oarlock.NewModel(&stock{}, func(*stock, oarlock.Entry, laterRequest) (bool, error) { return true, nil })
		for reason, command := range map[string][]byte{"no command": unknown.Encode(1), "Coupon": later.Encode(laterRequest{gift, "c"})} {
			other := proposerFunc(func(ctx context.Context, _ []byte) ([]byte, error) { return o.Client().Propose(ctx, command) })
			o.requireRejectedAtOnce(o.startNote(t.Context(), other, 0), reason)
		}
		require.Empty(t, outcome)
		require.NoError(t, <-outcome)
		require.Equal(t, map[int]bool{-1: true}, o.notes())

		// The trust moves in two seals. Then come the migration's snapshot, and one automatic check.
		time.Sleep(5 * hashTime)
		require.LessOrEqual(t, time.Duration(o.statusOf(3).Checks.HashNanos), 4*hashTime, "a needless check")
	})
}

// Each new command keeps the floor of a session from rising, and there are more of them than a client usually has sessions.
func TestNewCommandsAmongManyOthersDoNotStopTheirClient(t *testing.T) {
	slowtest.Mark(t)
	withSlowCheck(t, 25*time.Second, func(t *testing.T, o *tableRollout) {
		var outcomes []<-chan error
		for id := range 18 {
			outcomes = append(outcomes, o.startNote(t.Context(), o.Client(), id))
			var callers sync.WaitGroup
			for range wire.SequenceWindow - 1 {
				callers.Go(func() {
					_, err := o.shop.propose(t.Context(), o.Client(), request{gift, 1})
					assert.NoError(t, err)
				})
			}
			callers.Wait()
			require.Empty(t, outcomes[0], "other commands have waited for the activation, behind %d new ones", id)
		}
		for _, outcome := range outcomes {
			require.NoError(t, <-outcome)
		}
	})
}

func TestANewCommandWaitsForAtMostThirtySeconds(t *testing.T) {
	withSlowCheck(t, 40*time.Second, func(t *testing.T, o *tableRollout) {
		began := time.Now()
		first := o.startNote(t.Context(), o.Client(), 1)
		time.Sleep(20 * time.Second)
		second := o.startNote(t.Context(), o.Client(), 2)
		err := <-first
		require.InDelta(t, 30, time.Since(began).Seconds(), 0.1)
		require.ErrorIs(t, err, oarlock.ErrRejected)
		require.Regexp(t, `"note".*waited 30s for the state check.*: server 3: [^;]*(; server 3: [^;]*)?$`, err.Error())
		require.NoError(t, <-second)
		require.Equal(t, map[int]bool{-2: true}, o.notes())
	})
}

func TestAtMost64NewCommandsWait(t *testing.T) {
	withSlowCheck(t, 10*time.Second, func(t *testing.T, o *tableRollout) {
		var outcomes []<-chan error
		for id := range 64 {
			outcomes = append(outcomes, o.startNote(t.Context(), o.Client(), id))
		}
		o.requireRejectedAtOnce(o.startNote(t.Context(), o.Client(), 64), "server 3")
		for _, outcome := range outcomes {
			require.NoError(t, <-outcome)
		}
		require.Len(t, o.notes(), 64)
	})
}

func TestCancelledCommandsKeepNoOtherFromWaiting(t *testing.T) {
	callers := map[string]func(*tableRollout) proposer{
		"in a session": func(o *tableRollout) proposer { return o.Client() }, "without a client": (*tableRollout).withoutClient,
	}
	for name, caller := range callers {
		t.Run(name, func(t *testing.T) {
			withSlowCheck(t, 10*time.Second, func(t *testing.T, o *tableRollout) {
				for id := range 70 {
					ctx, cancel := context.WithCancel(t.Context())
					outcome := o.startNote(ctx, caller(o), id)
					cancel()
					require.ErrorIs(t, <-outcome, server.ErrUnknown)
				}
				require.NoError(t, <-o.startNote(t.Context(), caller(o), 70))
				require.Equal(t, map[int]bool{-70: true}, o.notes())
			})
		})
	}
}

func TestANewCommandFollowsAChangeOfLeader(t *testing.T) {
	withSlowCheck(t, 3*time.Second, func(t *testing.T, o *tableRollout) {
		outcome, local := o.startNote(t.Context(), o.Client(), 1), o.startNote(t.Context(), o.withoutClient(), 2)
		require.NoError(t, o.Client().TransferLeadership(t.Context(), 2))
		require.True(t, oarlock.NotApplied(<-local))
		require.NoError(t, <-outcome)
		require.Equal(t, map[int]bool{-1: true}, o.notes())
	})
}

func TestAWaitingCommandDoesNotDelayClose(t *testing.T) {
	withSlowCheck(t, 10*time.Second, func(t *testing.T, o *tableRollout) {
		outcome := o.startNote(t.Context(), o.withoutClient(), 1)
		require.NoError(t, o.Server(1).CloseNow())
		require.Len(t, outcome, 1)
		require.ErrorIs(t, <-outcome, server.ErrClosed)
	})
}

func TestAHoldEndsTheWaitOfANewCommand(t *testing.T) {
	withSlowCheck(t, 10*time.Second, func(t *testing.T, o *tableRollout) {
		outcome := o.startNote(t.Context(), o.Client(), 1)
		o.upgrade(client.UpgradeHold)
		time.Sleep(atOnce)
		o.requireRejectedAtOnce(outcome, "not in the group's active schema")
		o.requireRejectedAtOnce(o.startNote(t.Context(), o.Client(), 2), "not in the group's active schema")
	})
}

func TestANewCommandDoesNotWaitForAnOlderOrStoppedMember(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.upgradeTwoServers()
		o.requireRejectedAtOnce(o.startNote(t.Context(), o.Client(), 1), "not in the group's active schema")
		o.stop(3, false)
		time.Sleep(checkTime)
		o.requireRejectedAtOnce(o.startNote(t.Context(), o.Client(), 1), "not in the group's active schema")
	})
}

func TestANewCommandDoesNotWaitInADoubt(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.send(order)
		o.restartAll(withEarlyIndex, true)
		o.requireRejectedAtOnce(o.startNote(t.Context(), o.Client(), 1), "not in the group's active schema")
	})
}

// A slowStart needs a while to restore its snapshot, or to execute its first command.
type slowStart struct {
	layer
	restoreTime, applyTime time.Duration
}

func (s *slowStart) Restore(snapshot io.Reader) error {
	time.Sleep(s.restoreTime)
	s.restoreTime = 0
	return s.layer.Restore(snapshot)
}

func (s *slowStart) Apply(entry statemachine.Entry) []byte {
	time.Sleep(s.applyTime)
	s.applyTime = 0
	return s.layer.Apply(entry)
}

func TestANewCommandWaitsForAMembersSlowStart(t *testing.T) {
	for name, slow := range map[string]slowStart{"restore": {restoreTime: 23 * time.Second}, "replay": {applyTime: 23 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
				o.upgradeTwoServers()
				o.stop(3, slow.applyTime != 0)
				slow.layer = o.shop.releases[withVersionedIndex]().(layer)
				o.shop.releases[withVersionedIndex] = func() statemachine.StateMachine { return &slow }
				defer time.Sleep(slow.restoreTime + slow.applyTime) // After a failure, the server must still be able to close.
				o.start(3, withVersionedIndex)
				time.Sleep(time.Second)
				outcome := o.startNote(t.Context(), o.Client(), 1)
				require.Empty(t, outcome)
				require.NoError(t, <-outcome)
			})
		})
	}
}

// droppingShop returns a shop whose last release also drops a field, so that its activation needs a proof of the rows.
func droppingShop() shop {
	type before struct {
		Orders oarlock.Table[int, string]
		Unused int
	}
	type after struct {
		_      struct{} `oarlock:"dropped=Unused"`
		Orders oarlock.Table[int, string]
		Index  oarlock.Table[int, bool]
	}
	first := oarlock.NewModel(&before{}, func(s *before, _ oarlock.Entry, r request) (bool, error) { return store(&s.Orders, r) })
	last := oarlock.NewModel(&after{}, func(s *after, _ oarlock.Entry, r request) (bool, error) { return store(&s.Orders, r) })
	note := oarlock.NewCommand(last, "note", func(s *after, _ oarlock.Entry, id int) (bool, error) {
		s.Index.Put(-id, true)
		return true, nil
	})
	s := shop{propose: first.Propose, note: note.Propose}
	s.releases[withoutIndex], s.releases[withVersionedIndex] = first.New, last.New
	return s
}

func TestANewCommandWaitsWhileAMemberComparesItsReplay(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		o := droppingShop().start(t, rand.New(rand.NewPCG(1, 1)), 3, nil)
		o.upgradeTwoServers()
		o.stop(3, true)
		o.send(gift)
		o.hashTimes[3] = time.Second
		o.start(3, withVersionedIndex)
		o.smokeTest(withVersionedIndex)
	})
}

func TestANewCommandDoesNotWaitForAReplayThatNothingCanConfirm(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		o := droppingShop().start(t, rand.New(rand.NewPCG(1, 1)), 3, nil)
		o.send(gift)
		time.Sleep(checkTime)
		o.send(gift)
		o.restartAll(withVersionedIndex, true)
		o.requireRejectedAtOnce(o.startNote(t.Context(), o.Client(), 1), "not in the group's active schema")
	})
}
