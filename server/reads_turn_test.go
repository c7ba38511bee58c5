package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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
		r.handleReads(time.Hour, []query{{done: &h, query: []byte{byte(k)}}, {done: &h, barrierOnly: true}, {done: &h, consistency: Consistency{Level: Lease}}})
	}
	require.Len(t, r.unconfirmedReads, 100, "each turn asks once")
	require.EqualValues(t, 100, r.Status().Reads.Confirmed)
	// A bounded read joins a pending request if that request is recent enough.
	bounded := func(age time.Duration) []query {
		return []query{{done: &h, consistency: Consistency{Level: Bounded, MaxAge: age}}}
	}
	r.handleReads(time.Hour+10, bounded(10))
	require.Len(t, r.unconfirmedReads, 100)
	require.Len(t, r.unconfirmedReads[99].queries, 4)
	r.handleReads(time.Hour+10, bounded(9))
	require.Len(t, r.unconfirmedReads, 101)
	require.Zero(t, h.count)

	r.now = time.Hour + 20
	var decided []raft.Read
	for k := range r.unconfirmedReads[:100] {
		decided = append(decided, raft.Read{ID: r.unconfirmedReads[k].id, Index: raft.Index(7 + k)})
	}
	r.resolveReads(decided)
	require.Equal(t, confirmedIndex{known: true, at: time.Hour, index: 106}, r.lastConfirmed)
	r.resolveReads([]raft.Read{{ID: r.unconfirmedReads[0].id, Err: raft.ErrNotLeader}})
	require.Equal(t, 1, h.count)
	require.Equal(t, confirmedIndex{known: true, at: time.Hour, index: 106}, r.lastConfirmed, "a refusal confirms nothing")

	// A follower refuses the reads whose entries do not arrive in time.
	deadline := time.Hour + 20 + readTimeoutFactor*r.group.ElectionTimeoutMax
	require.Equal(t, deadline, r.readsDeadline())
	r.expireReads(deadline - 1)
	require.Equal(t, 1, h.count)
	r.expireReads(deadline)
	require.Equal(t, 302, h.count)
	require.ErrorIs(t, h.lastErr, ErrBehind)
	require.Equal(t, raft.Never, r.readsDeadline())
	require.EqualValues(t, 0, r.bounds.unapplied.Status().Bytes, "what was counted is given back")
}

// A turn may report read index results in any order, and may repeat them.
func TestEachReadIsResolvedOnceInAnyOrder(t *testing.T) {
	r := newTestReplica(t)
	hs := make([]callRecorder, 6)
	for k := range hs {
		r.handleReads(time.Hour, []query{{done: &hs[k]}})
	}
	refused := func(ids ...raft.ReadID) (reads []raft.Read) {
		for _, id := range ids {
			reads = append(reads, raft.Read{ID: id, Err: raft.ErrNotLeader})
		}
		return reads
	}
	waiting := func() (ids []raft.ReadID) {
		for k := range r.unconfirmedReads {
			ids = append(ids, r.unconfirmedReads[k].id)
		}
		return ids
	}
	r.resolveReads(refused(5, 2, 5, 9))
	require.Equal(t, []raft.ReadID{1, 3, 4, 6}, waiting())
	r.resolveReads(refused(2, 7))
	require.Equal(t, []raft.ReadID{1, 3, 4, 6}, waiting())
	r.resolveReads(refused(1, 6))
	require.Equal(t, []raft.ReadID{3, 4}, waiting())
	r.handleReads(time.Hour, []query{{done: &hs[0]}})
	r.resolveReads(refused(7, 4, 3))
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
	timeout := readTimeoutFactor * r.group.ElectionTimeoutMax
	var h callRecorder
	r.role, r.commit, r.nextToApply, r.applied = raft.RoleLeader, 90, 50, 49
	bounded := []query{{done: &h, consistency: Consistency{Level: Bounded, MaxAge: time.Minute}}}
	r.recordConfirmation(time.Hour, 100)
	r.handleReads(time.Hour, bounded)
	require.Equal(t, time.Hour+timeout, r.readsDeadline())
	r.expireReads(time.Hour + timeout)
	require.Equal(t, 1, h.count)
	require.ErrorIs(t, h.lastErr, ErrBehind)
	require.EqualValues(t, 0, r.bounds.unapplied.Status().Bytes)

	// A read of committed entries waits for the machine for as long as this server leads.
	r.commit = 100
	r.handleReads(time.Hour, bounded)
	for k := range time.Duration(10) {
		require.Equal(t, time.Hour+(k+1)*timeout, r.readsDeadline())
		r.expireReads(time.Hour + (k+1)*timeout)
	}
	require.Equal(t, 1, h.count)
	r.role = raft.RoleFollower
	r.expireReads(time.Hour + 11*timeout)
	require.Equal(t, 2, h.count)
	require.ErrorIs(t, h.lastErr, ErrBehind)
	require.Equal(t, raft.Never, r.readsDeadline())
}

// The result of an earlier request may arrive after that of a later one.
func TestLateConfirmationDoesNotReplaceANewerOne(t *testing.T) {
	r := newTestReplica(t)
	var h callRecorder
	r.handleReads(time.Hour, []query{{done: &h}})
	r.handleReads(2*time.Hour, []query{{done: &h}})
	first, second := r.unconfirmedReads[0].id, r.unconfirmedReads[1].id
	r.resolveReads([]raft.Read{{ID: second, Index: 9}, {ID: first, Index: 5}})
	require.Equal(t, confirmedIndex{known: true, at: 2 * time.Hour, index: 9}, r.lastConfirmed)
}

// A snapshot has replaced entries that were in the apply queue, and its restore is queued behind the query.
func TestQueryIsRefusedIfASnapshotReplacedItsEntries(t *testing.T) {
	r := newTestReplica(t)
	var h callRecorder
	j := &queryJob{ctx: r.ctx, applier: r.applier, readIndex: 5, limits: [2]*bound{&r.bounds.unapplied, &r.shared.bounds.unapplied}, queries: []query{{done: &h, query: []byte("x")}, {done: &h, barrierOnly: true}}}
	require.True(t, j.Step())
	require.NoError(t, j.err)
	require.Equal(t, 2, h.count)
	require.ErrorIs(t, h.lastErr, ErrBehind)
}

func TestFollowerWithAFullDiskRefusesOnlyReadsOfEntriesThatItLacks(t *testing.T) {
	r := newTestReplica(t)
	r.space.Full, r.tail.Next = true, 10
	var has, lacks callRecorder
	r.handleReads(time.Hour, []query{
		{done: &has, consistency: Consistency{Level: Bounded, MinIndex: 9}},
		{done: &lacks, consistency: Consistency{Level: Bounded, MinIndex: 10}},
	})
	r.expireReads(time.Hour)
	require.Zero(t, has.count)
	require.ErrorIs(t, lacks.lastErr, ErrBehind)
	require.ErrorContains(t, lacks.lastErr, "disk is full")
}
