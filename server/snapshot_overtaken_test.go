package server_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// writePermit lets the write of one snapshot continue. That write fails if the snapshot is older than failBefore.
type writePermit struct{ failBefore raft.Index }

// steppedSnapshots is a snapshot store that needs a permit for each snapshot that its own server takes.
type steppedSnapshots struct {
	persistentlog.Snapshots
	permits <-chan writePermit
}

func (s steppedSnapshots) Create(meta raft.SnapshotMeta) (persistentlog.SnapshotWriter, error) {
	if isFetched := meta.Size > 0; !isFetched {
		if permit := <-s.permits; meta.Index < permit.failBefore {
			return nil, errors.New("the disk has failed")
		}
	}
	return s.Snapshots.Create(meta)
}

// slowWriter is a follower that writes its own snapshots only when the test allows it, so fetched ones can overtake them.
type slowWriter struct {
	*member
	permits chan writePermit
	calls   []snapshotCall
}

// snapshotCall is a request for a snapshot, with the last entry that its server had executed at that time.
type snapshotCall struct {
	applied raft.Index
	answer  resultChannel
}

func startSlowWriter(t *testing.T) *slowWriter {
	const id = 3
	permits := make(chan writePermit)
	c := newCluster(t, 3, func(c *cluster) {
		c.options = func(o *server.Options) {
			o.TailBytesMax, o.Group.SnapshotKeepBytes = 1000, 1
			if identity, err := o.Log.Identity(); err == nil && identity.Server == id {
				o.Snapshots = steppedSnapshots{o.Snapshots, permits}
			}
		}
	}).start()
	c.makeLeader(c.members[0])
	w := &slowWriter{member: c.members[id-1], permits: permits}
	w.execute()
	return w
}

func (w *slowWriter) execute() {
	w.cluster.propose("one more")
	w.cluster.awaitSameState()
}

func (w *slowWriter) requestSnapshot() {
	call := snapshotCall{applied: w.status().Applied, answer: make(resultChannel, 1)}
	w.calls = append(w.calls, call)
	w.server.SubmitSnapshot(group, call.answer)
}

// permit continues the write that waits for a permit, if there is one.
func (w *slowWriter) permit(permit writePermit) {
	select {
	case w.permits <- permit:
	default:
	}
}

func (w *slowWriter) finishWrite() { w.permit(writePermit{}) }

// failOvertakenWrite is like finishWrite, but the write fails if the server has a newer snapshot. No call needs that write.
func (w *slowWriter) failOvertakenWrite() { w.permit(writePermit{failBefore: w.status().Snapshot}) }

// fetchSnapshot cuts the server off until the leader has compacted its log, and waits until it has caught up.
func (w *slowWriter) fetchSnapshot() {
	c, applied := w.cluster, w.status().Applied
	c.net.Partition([]raft.ServerID{w.id}, []raft.ServerID{1, 2})
	for k := 0; c.leader().status().First <= applied+1; k++ {
		require.Less(c.t, k, 100, "the leader does not compact its log")
		c.propose(fmt.Sprintf("%d %01000d", k, 0))
		require.NoError(c.t, c.leader().server.TakeSnapshot(c.t.Context(), group))
		time.Sleep(time.Second) // In virtual time. The leader keeps the entries of a follower that has just answered.
	}
	c.net.Heal()
	c.awaitSameState()
	require.Greater(c.t, w.status().Snapshot, applied)
}

func TestSnapshotCallsAreAnsweredAlthoughFetchedSnapshotsOvertakeOwnOnes(t *testing.T) {
	seed := testcluster.Seed(t)
	var troubles []string
	for round := range uint64(10) {
		inBubble(t, func(t *testing.T) {
			random, w := rand.New(rand.NewPCG(seed, round)), startSlowWriter(t)
			func() {
				defer close(w.permits)
				// Writes must pile up behind a fetched snapshot, so the steps that cause them are more frequent.
				steps := []func(){
					w.execute, w.execute, w.requestSnapshot, w.requestSnapshot, w.requestSnapshot, w.fetchSnapshot, w.fetchSnapshot,
					w.finishWrite, w.failOvertakenWrite,
				}
				for range 30 {
					steps[random.IntN(len(steps))]()
					synctest.Wait()
					troubles = append(troubles, w.server.Status().Troubles...)
				}
			}()
			synctest.Wait()
			for k, call := range w.calls {
				require.Len(t, call.answer, 1, "round %d: call %d has no answer", round, k)
				answer := <-call.answer
				require.NoError(t, answer.err, "round %d: call %d has got an older snapshot's error", round, k)
				var taken wire.ClientSnapshot
				require.NoError(t, wire.DecodeClientValue(answer.result, &taken))
				require.GreaterOrEqual(t, raft.Index(taken.Index), call.applied, "round %d: call %d has got an older snapshot", round, k)
			}
		})
	}
	require.Empty(t, troubles, "no needed snapshot has failed")
}
