package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestFollowerThatLacksExecutedEntriesIsNotUpToDateForWaitingQueries(t *testing.T) {
	r := newTestReplica(t)
	last := r.tail.Next - 1
	heartbeat := raft.Message{Type: raft.MessageHeartbeatRequest, Term: r.term, Commit: last, Applied: last}
	r.waiting.noteHeartbeat(time.Second, &heartbeat)
	r.waiting.noteHeartbeat(2*time.Second, &heartbeat)
	require.Equal(t, 2*time.Second, r.waiting.soundAt, "the group is idle")

	heartbeat.Applied++
	r.waiting.noteHeartbeat(3*time.Second, &heartbeat)
	require.Equal(t, 2*time.Second, r.waiting.soundAt, "the group continues without this server")
}
