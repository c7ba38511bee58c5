package engine

import (
	"bytes"
	"io"
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// The jobs of a stream block, and the simulator has no goroutines. So it runs such a job only once that would not wait:
// the leader's after the first request, and the member's after the stream has arrived or failed.
const (
	// streamedStateBytesMax keeps a whole stream within the buffers of both sides.
	streamedStateBytesMax = 1 << 20
	streamPollInterval    = 5 * time.Millisecond
)

// streams reports whether the plan's state machines may stream. They must sync at every start, or they could not finish
// an interrupted installation.
func (p *Plan) streams() bool {
	return p.syncs == syncAlways && p.user == nil && p.StateBytes <= streamedStateBytesMax && p.Seed%5 < 3
}

// declaresStreams reports whether this process run's state machines stream. Some do not, so streams and files alternate.
func (h *host) declaresStreams() bool {
	return h.world.plan.streams() && (h.number+h.incarnation)%6 != 0
}

// streamingMachine is a syncing machine that leaves its state unchanged if a restore breaks off.
type streamingMachine struct{ syncingMachine }

// StreamingMachine implements statemachine.Streamer.
func (m streamingMachine) StreamingMachine() statemachine.StateMachine { return m }

// RestoreDurable implements statemachine.Durable.
func (m streamingMachine) RestoreDurable(snapshot io.Reader, index uint64, records []statemachine.Record) error {
	whole, err := io.ReadAll(snapshot)
	if err != nil {
		return err
	}
	return m.syncingMachine.RestoreDurable(bytes.NewReader(whole), index, records)
}

func wouldBlock(j core.Job) bool {
	waiting, ok := j.(interface{ Waits() bool })
	return ok && waiting.Waits()
}

// awaitStream calls serve once a request can be answered without waiting.
func (h *host) awaitStream(from raft.Member, request transport.ChunkRequest, serve func()) {
	if request.Snapshot.IsStream() && !h.replicas[request.Snapshot.Group-1].core.RequestStream(from, request) {
		h.after(streamPollInterval, func() { h.awaitStream(from, request, serve) })
		return
	}
	serve()
}

// observeStreamedInstall counts the installation of a stream, whose pointer is a sync point.
func (r *replica) observeStreamedInstall(pointer *raft.SnapshotMeta) {
	if !pointer.IsSyncPoint() {
		return
	}
	r.host.world.countSituation(sawStream)
	if r.machineStoreIndex == pointer.Index {
		r.host.world.countSituation(sawStreamResumed)
	}
}

// crashDuringSwitch often ends the process within the next few steps after a state machine has switched to a stream.
func (r *replica) crashDuringSwitch(j core.Job) {
	h, w := r.host, r.host.world
	if _, streams := j.(interface{ Waits() bool }); streams && !w.faultsEnded && h.crashCountdown == 0 && chance(w.diskRand, 0.6) {
		h.crashCountdown, h.killOnly, h.downtime = 1+w.diskRand.IntN(4), chance(w.diskRand, 0.3), time.Second
	}
}
