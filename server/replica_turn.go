package server

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Turn runs one iteration of the replica's event loop: it processes the inputs and returns the work to perform.
func (r *replica) Turn(now time.Duration, in *inputs) *work {
	if r.started {
		r.work.reset()
	}
	r.started, r.now = true, now
	r.watchMachine(now)
	for i := range in.Messages {
		r.step(now, &in.Messages[i])
	}
	for _, j := range in.Finished {
		r.finish(now, j)
	}
	if in.stop != nil {
		r.fail(in.stop)
	}
	if r.fence != nil {
		r.refuseAll(in)
		return r.stopped()
	}
	r.followSetBack(now)
	r.takeRoom(now, in.room)
	r.offerWritten(now)
	for _, peer := range in.Unreachable {
		r.node.Unreachable(now, peer.ID, peer.Store)
	}
	for i := range in.Fetched {
		f := &in.Fetched[i]
		r.node.Fetched(now, f.By.ID, f.By.Store, f.Snapshot, f.Offset)
	}
	if now >= r.node.Deadline() {
		r.node.Tick(now)
	}
	r.retire(now)
	r.resumeOrders(now)
	if !in.mayWait || r.resume || !r.Holds() {
		r.propose(now, in)
		if in.since != 0 && len(r.built) > 0 {
			r.shared.latency.queue.add(now - in.since)
		}
	}
	in.asked = true
	r.read(now, in.queries)
	r.order(now, in)
	r.wantSnapshots(in)
	r.node.CacheFrom(r.cacheStart())
	actions := r.node.Actions()
	r.noteGivenUp(actions.GaveUp)
	r.carry(actions)
	if r.fence != nil {
		return r.stopped()
	}
	r.tellHang(now)
	r.answerLeaving()
	r.dispatch()
	r.watchMachine(now)
	r.expireReads(now)
	r.tellReadOnly()
	r.clearOversized()
	r.startSnapshot(now)
	r.tail.evict()
	r.tail.release(min(r.next, r.node.KeepFrom(now, r.group.ElectionTimeoutMax)))
	if r.fence != nil {
		return r.stopped()
	}
	r.work.Deadline = r.Deadline()
	if r.resumes() {
		r.work.Deadline = now
	}
	return &r.work
}

// resumes reports whether something waits for the next turn and for nothing else.
func (r *replica) resumes() bool { return r.resume && len(r.parked) > 0 || len(r.orders.retiring) > 0 }

// step gives the Node a message, after what it cannot do by itself: decoding memberships, and checking that received
// blocks continue this very log where the tail knows what stands before them.
func (r *replica) step(now time.Duration, m *raft.Message) {
	if r.fence != nil {
		return
	}
	if m.Type == raft.MessageAppendRequest && len(m.Blocks) > 0 {
		if err := r.inspect(m); err != nil {
			r.event(Event{Kind: EventDropped, Server: m.From, Err: err})
			return
		}
	}
	if m.WantSnapshot && (m.Type != raft.MessageAppendResponse || m.PrevIndex >= r.snapshot.pointer) {
		r.helpOut(now)
	}
	r.node.Step(now, m)
}

func (r *replica) inspect(m *raft.Message) error {
	first := m.Blocks[0]
	chain, term, ok := r.tail.chainBefore(first.First())
	// Where the terms differ the logs part before these blocks, and the Node will say so.
	if ok && term == m.PrevTerm && chain != first.Chain() {
		return fmt.Errorf("entries starting at index %d do not follow entry %d of this log, although index and term match: chain hash %016x, want %016x",
			first.First(), m.PrevIndex, first.Chain(), chain)
	}
	m.Memberships = nil
	for i, b := range m.Blocks {
		if i+1 < len(m.Blocks) && b.ChainAfter() != m.Blocks[i+1].Chain() {
			return fmt.Errorf("inconsistent append message: entries starting at index %d do not follow the preceding entries (chain hash mismatch)", m.Blocks[i+1].First())
		}
		if b.Kind() != raft.KindMembership {
			continue
		}
		for body := range b.Entries() {
			decoded, err := wire.DecodeMembership(body)
			if err != nil {
				return err
			}
			m.Memberships = append(m.Memberships, raft.MembershipAt{Index: b.First(), Membership: decoded})
		}
	}
	return nil
}

// finish takes a job back.
func (r *replica) finish(now time.Duration, j job) {
	switch j := j.(type) {
	case *applyJob:
		r.finishApply(now, j)
	case *saveJob:
		if r.fence == nil {
			r.finishSave(now, j)
		}
	case *queryJob:
		r.finishQuery(j)
	case *setBackJob:
		r.finishSetBack(j)
	case *captureJob:
		r.finishCapture(j)
	case *measureJob:
		if r.fence == nil {
			r.finishMeasure(j)
		}
	case *fillJob:
		if r.fence == nil {
			r.finishFill(now, j)
		}
	case *restoreJob:
		if r.fence == nil {
			r.finishRestore(now, j)
		}
	case *writeJob:
		if r.fence == nil {
			r.finishWrite(j)
		}
	case *compactJob:
		if r.fence == nil {
			r.finishCompact(now, j)
		}
	case *fetchJob:
		if r.fence == nil {
			r.finishFetch(now, j)
		}
	}
}
