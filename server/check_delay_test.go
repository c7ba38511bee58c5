package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestChecksAfterARestartWaitForTheOtherGroups(t *testing.T) {
	const restart = time.Hour
	// firstMessage returns how long after the restart a replica first asks for a check, or starts one.
	firstMessage := func(groups int64, step func(*replica, time.Duration)) (after time.Duration) {
		r := newTestReplica(t)
		r.shared.tailBudget.replicas.Store(groups)
		r.membership = raft.Membership{Voters: []raft.Member{{ID: 1, Store: raft.StoreID{1}}, {ID: 2, Store: raft.StoreID{2}}}}
		r.leader, r.restored, r.tail.next = 2, true, 5
		r.checks.reopenedAt, r.checks.unchecked = restart, true
		for ; after < time.Minute; after += time.Second {
			if step(r, restart+after); len(r.work.Sends) > 0 {
				break
			}
		}
		return after
	}
	require.Zero(t, firstMessage(1, (*replica).askForCheck))
	require.Equal(t, 4*time.Second, firstMessage(1, (*replica).leadChecks))
	require.Equal(t, 10*time.Second, firstMessage(10000, (*replica).askForCheck))
	require.Equal(t, 10*time.Second, firstMessage(10000, (*replica).leadChecks))
}
