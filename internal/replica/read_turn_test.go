package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// callRecorder counts outcomes, and keeps the latest error.
type callRecorder struct {
	count   int
	lastErr error
}

func (h *callRecorder) Complete(_ []byte, err error) { h.count, h.lastErr = h.count+1, err }

func TestReadsOfOneTurnShareOneReadIndexRequest(t *testing.T) {
	r := newTestReplica(t)
	var h callRecorder
	for k := range 100 {
		r.reads.handle(time.Hour, []Query{{Done: &h, Body: []byte{byte(k)}}, {Done: &h, BarrierOnly: true}, {Done: &h, Consistency: raft.Consistency{Level: raft.Lease}}})
	}
	require.Len(t, r.reads.unconfirmed, 100, "each turn asks once")
	require.EqualValues(t, 100, r.Status().Reads.Confirmed)
	// A bounded read joins a pending request if that request is recent enough.
	bounded := func(age time.Duration) []Query {
		return []Query{{Done: &h, Consistency: raft.Consistency{Level: raft.Bounded, MaxAge: age}}}
	}
	r.reads.handle(time.Hour+10, bounded(10))
	require.Len(t, r.reads.unconfirmed, 100)
	require.Len(t, r.reads.unconfirmed[99].queries, 4)
	r.reads.handle(time.Hour+10, bounded(9))
	require.Len(t, r.reads.unconfirmed, 101)
	require.Zero(t, h.count)

	r.now = time.Hour + 20
	var decided []raft.Read
	for k := range r.reads.unconfirmed[:100] {
		decided = append(decided, raft.Read{ID: r.reads.unconfirmed[k].id, Index: raft.Index(7 + k)})
	}
	r.reads.resolve(decided)
	require.Equal(t, confirmedIndex{known: true, at: time.Hour, index: 106}, r.reads.lastConfirmed)
	r.reads.resolve([]raft.Read{{ID: r.reads.unconfirmed[0].id, Err: raft.ErrNotLeader}})
	require.Equal(t, 1, h.count)
	require.Equal(t, confirmedIndex{known: true, at: time.Hour, index: 106}, r.reads.lastConfirmed, "a refusal confirms nothing")

	// A follower refuses the reads whose entries do not arrive in time.
	deadline := time.Hour + 20 + ReadTimeoutFactor*r.group.ElectionTimeoutMax
	require.Equal(t, deadline, r.reads.deadline())
	r.reads.turn(deadline - 1)
	require.Equal(t, 1, h.count)
	r.reads.turn(deadline)
	require.Equal(t, 302, h.count)
	require.ErrorIs(t, h.lastErr, wire.ErrBehind)
	require.Equal(t, raft.Never, r.reads.deadline())
	require.EqualValues(t, 0, r.bounds.unapplied.Status().Bytes, "what was counted is given back")
}

// A turn may report read index results in any order, and may repeat them.
func TestEachReadIsResolvedOnceInAnyOrder(t *testing.T) {
	r := newTestReplica(t)
	hs := make([]callRecorder, 6)
	for k := range hs {
		r.reads.handle(time.Hour, []Query{{Done: &hs[k]}})
	}
	refused := func(ids ...raft.ReadID) (reads []raft.Read) {
		for _, id := range ids {
			reads = append(reads, raft.Read{ID: id, Err: raft.ErrNotLeader})
		}
		return reads
	}
	waiting := func() (ids []raft.ReadID) {
		for k := range r.reads.unconfirmed {
			ids = append(ids, r.reads.unconfirmed[k].id)
		}
		return ids
	}
	r.reads.resolve(refused(5, 2, 5, 9))
	require.Equal(t, []raft.ReadID{1, 3, 4, 6}, waiting())
	r.reads.resolve(refused(2, 7))
	require.Equal(t, []raft.ReadID{1, 3, 4, 6}, waiting())
	r.reads.resolve(refused(1, 6))
	require.Equal(t, []raft.ReadID{3, 4}, waiting())
	r.reads.handle(time.Hour, []Query{{Done: &hs[0]}})
	r.reads.resolve(refused(7, 4, 3))
	require.Empty(t, waiting())
	for k, n := range []int{2, 1, 1, 1, 1, 1} {
		require.Equal(t, n, hs[k].count, "read %d", k+1)
		require.Error(t, hs[k].lastErr)
	}
	require.EqualValues(t, 0, r.bounds.unapplied.Status().Bytes)
}

// A leader may have obtained the read index before its election, and then needs a quorum to commit it.
func TestReadAtALeaderExpiresUnlessItsIndexIsCommitted(t *testing.T) {
	r := newTestReplica(t)
	timeout := ReadTimeoutFactor * r.group.ElectionTimeoutMax
	var h callRecorder
	r.role, r.commit, r.nextToApply, r.applied = raft.RoleLeader, 90, 50, 49
	bounded := []Query{{Done: &h, Consistency: raft.Consistency{Level: raft.Bounded, MaxAge: time.Minute}}}
	r.reads.recordConfirmation(time.Hour, 100)
	r.reads.handle(time.Hour, bounded)
	require.Equal(t, time.Hour+timeout, r.reads.deadline())
	r.reads.turn(time.Hour + timeout)
	require.Equal(t, 1, h.count)
	require.ErrorIs(t, h.lastErr, wire.ErrBehind)
	require.EqualValues(t, 0, r.bounds.unapplied.Status().Bytes)

	// A read of committed entries waits for the machine for as long as this server leads.
	r.commit = 100
	r.reads.handle(time.Hour, bounded)
	for k := range time.Duration(10) {
		require.Equal(t, time.Hour+(k+1)*timeout, r.reads.deadline())
		r.reads.turn(time.Hour + (k+1)*timeout)
	}
	require.Equal(t, 1, h.count)
	r.role = raft.RoleFollower
	r.reads.turn(time.Hour + 11*timeout)
	require.Equal(t, 2, h.count)
	require.ErrorIs(t, h.lastErr, wire.ErrBehind)
	require.Equal(t, raft.Never, r.reads.deadline())
}

// The result of an earlier request may arrive after that of a later one.
func TestLateConfirmationDoesNotReplaceANewerOne(t *testing.T) {
	r := newTestReplica(t)
	var h callRecorder
	r.reads.handle(time.Hour, []Query{{Done: &h}})
	r.reads.handle(2*time.Hour, []Query{{Done: &h}})
	first, second := r.reads.unconfirmed[0].id, r.reads.unconfirmed[1].id
	r.reads.resolve([]raft.Read{{ID: second, Index: 9}, {ID: first, Index: 5}})
	require.Equal(t, confirmedIndex{known: true, at: 2 * time.Hour, index: 9}, r.reads.lastConfirmed)
}

// A snapshot has replaced entries that were in the apply queue, and its restore is queued behind the query.
func TestQueryIsRefusedIfASnapshotReplacedItsEntries(t *testing.T) {
	r := newTestReplica(t)
	var h callRecorder
	j := &QueryJob{ctx: r.ctx, applier: r.applier, readIndex: 5, limits: [2]*bound{&r.bounds.unapplied, &r.shared.bounds.unapplied}, queries: []Query{{Done: &h, Body: []byte("x")}, {Done: &h, BarrierOnly: true}}}
	require.True(t, j.Step())
	require.NoError(t, j.err)
	require.Equal(t, 2, h.count)
	require.ErrorIs(t, h.lastErr, wire.ErrBehind)
}

func TestFollowerWithAFullDiskRefusesOnlyReadsOfEntriesThatItLacks(t *testing.T) {
	r := newTestReplica(t)
	r.space.Full, r.tail.Next = true, 10
	var has, lacks callRecorder
	r.reads.handle(time.Hour, []Query{
		{Done: &has, Consistency: raft.Consistency{Level: raft.Bounded, MinIndex: 9}},
		{Done: &lacks, Consistency: raft.Consistency{Level: raft.Bounded, MinIndex: 10}},
	})
	r.reads.turn(time.Hour)
	require.Zero(t, has.count)
	require.ErrorIs(t, lacks.lastErr, wire.ErrBehind)
	require.ErrorContains(t, lacks.lastErr, "disk is full")
}
