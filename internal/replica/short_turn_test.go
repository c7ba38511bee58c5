package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// heartbeatInputs returns a heartbeat for the replica of newFollower.
func heartbeatInputs(term raft.Term) *Inputs {
	return &Inputs{Messages: []raft.Message{{
		Type: raft.MessageHeartbeatRequest, Group: 1, From: 2, FromStore: raft.StoreID{2}, To: 1, Term: term, Round: 1,
	}}}
}

// newBusyFollower returns a follower whose last turn was short.
func newBusyFollower(t *testing.T, newParts ...part) *Replica {
	r := newFollower(t)
	r.parts = append(r.parts, newParts...)
	for range 8 {
		r.Turn(time.Hour, heartbeatInputs(1))
	}
	require.Positive(t, r.short.count)
	return r
}

// countingPart counts its turns.
type countingPart struct {
	basePart
	turns int
	dueAt time.Duration
}

func (p *countingPart) turn(time.Duration) { p.turns++ }

func (p *countingPart) deadline() time.Duration { return p.dueAt }

func TestNewPartGetsEveryTurnAndAFullOneAtItsDeadline(t *testing.T) {
	p := &countingPart{dueAt: raft.Never}
	r := newBusyFollower(t, p)
	require.Equal(t, 8, p.turns)

	p.dueAt = time.Hour + time.Millisecond
	require.Equal(t, p.dueAt, r.Turn(time.Hour, heartbeatInputs(1)).Deadline)
	r.Turn(p.dueAt, heartbeatInputs(1))
	require.Zero(t, r.short.count)
}

func TestFullTurnFollowsShortTurnsSoon(t *testing.T) {
	r, due := newBusyFollower(t), time.Hour+fullTurnGapMax
	require.Equal(t, due, r.Turn(due-1, heartbeatInputs(1)).Deadline)
	require.Equal(t, due, r.Deadline())
	require.Greater(t, r.Turn(due, heartbeatInputs(1)).Deadline, due+fullTurnGapMax)
	require.Zero(t, r.short.count)

	for range shortTurnsMax + 1 {
		r.Turn(due, heartbeatInputs(1))
	}
	require.Zero(t, r.short.count, "the clock stands still")
}

func TestIdleReplicaHasNoShortTurns(t *testing.T) {
	r := newBusyFollower(t)
	for range 3 {
		r.Turn(time.Hour+2*fullTurnGapMax, heartbeatInputs(1))
		require.Zero(t, r.short.count)
	}
}

func TestBackgroundPartsSeeANewTermInTheSameTurn(t *testing.T) {
	r := newBusyFollower(t)
	r.Turn(time.Hour, heartbeatInputs(2))
	require.EqualValues(t, 2, r.checks.term)
}

func TestOnlyReadsHaveShortTurns(t *testing.T) {
	for name, change := range map[string]func(*Inputs){
		"no input":    (*Inputs).Reset,
		"append":      func(in *Inputs) { in.Messages[0].Type = raft.MessageAppendRequest },
		"notice":      func(in *Inputs) { in.Messages[0].Type = raft.MessageNotice },
		"job":         func(in *Inputs) { in.Finished = []Job{&funcJob{then: func(time.Duration, *funcJob) {}}} },
		"unreachable": func(in *Inputs) { in.Unreachable = votersOf(3) },
	} {
		r, in := newBusyFollower(t), heartbeatInputs(1)
		change(in)
		r.Turn(time.Hour, in)
		require.Zero(t, r.short.count, name)
	}
}
