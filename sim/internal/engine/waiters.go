package engine

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sort"
	"strconv"
	"time"

	"github.com/oarlock/oarlock/client"
	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// In half of the runs, some planned reads also start a query that waits until the same key changes.

// waitCondition is what a waiting query waits for: that the key's register or list length differs from the one stored
// here. An older value of the key satisfies it too.
type waitCondition struct {
	key      uint8
	anyTopic bool // the query names no topic
	register uint32
	length   uint32
}

// waitQueryBytes is the size of an encoded waitCondition. In a query, the number of the call follows.
const waitQueryBytes = 10

func (c waitCondition) encode() []byte {
	b := []byte{c.key, 0}
	if c.anyTopic {
		b[1] = 1
	}
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(b, c.register), c.length)
}

func decodeWaitCondition(q []byte) waitCondition {
	return waitCondition{q[0], q[1] == 1, binary.BigEndian.Uint32(q[2:]), binary.BigEndian.Uint32(q[6:])}
}

func (c waitCondition) holds(register uint32, list []uint32) bool {
	return register != c.register || len(list) != int(c.length)
}

func (c waitCondition) holdsOn(m *machine) bool {
	return c.holds(m.cells[c.key].register, m.cells[c.key].list)
}

// nextChangeOf returns a condition that waits for the key to differ from its latest value.
func (o *groupOracle) nextChangeOf(key uint8) waitCondition {
	v := o.keys[key].versionAt(uint64(len(o.changes)))
	return waitCondition{key: key, register: v.register, length: uint32(len(v.list))}
}

func topicOf(key uint8) string { return strconv.Itoa(int(key)) }

// MarkedTopics implements statemachine.TopicMarker. In some runs, the machine marks nothing.
func (m *machine) MarkedTopics() *statemachine.Topics {
	if m.oracle.world.plan.Seed%14 == 1 {
		return nil
	}
	return &m.topics
}

// notYet returns statemachine.NotYet if a query must keep waiting for c, and nil if c holds.
func (m *machine) notYet(c waitCondition) error {
	switch {
	case c.holdsOn(m):
		return nil
	case c.anyTopic:
		return statemachine.NotYet()
	}
	return statemachine.NotYet("unused", topicOf(c.key))
}

// waiter is what the oracle knows about a client's waiting query.
type waiter struct {
	op          *op
	condition   waitCondition
	changesRead uint64 // highest change count at which the client has received "not yet"
}

// maybeStartWaiter sometimes starts a waiting query, with the same key and consistency as the read p.
func (c *simClient) maybeStartWaiter(p *Call) {
	w := c.world
	if w.plan.Seed%2 == 0 || w.waitersEnded || w.plan.user != nil || p.Kind != CallRead && p.Kind != CallLocal || !chance(w.waitRand, 0.3) {
		return
	}
	k := w.newOp(p.Kind, p.Key, c.group)
	k.client, k.clientSeenAtStart = c, c.changesSeen
	condition := c.group.nextChangeOf(k.key)
	condition.anyTopic = chance(w.waitRand, 0.1)
	k.waiter = &waiter{op: k, condition: condition}
	w.waiters = append(w.waiters, k.waiter)
	w.traceFull("client %d calls %d: waits for a change of key %d", c.number, k.number, k.key)
	consistency := raft.Consistency{Level: raft.Stale}
	if p.Kind == CallRead {
		k.consistency, consistency = p.Consistency, p.Consistency
	}
	k.handle = c.core.Start(w.now, client.OpQuery, binary.BigEndian.AppendUint32(condition.encode(), k.number), k, consistency)
	c.runActions()
	if chance(w.waitRand, 0.3) {
		w.after(randomDuration(w.waitRand, 2*time.Second), func() { c.cancelWaiter(k) })
	}
}

func (c *simClient) cancelWaiter(k *op) {
	c.whenAwake(func() {
		c.core.Cancel(c.world.now, k.handle, context.Canceled)
		c.runActions()
	})
}

// heldWait is a wait request that a replica has not answered.
type heldWait struct {
	call      *serverCall
	condition waitCondition
	cancel    func(why error)
}

// submitWait passes a wait request to a replica. The request proves that the client has received "not yet".
func (c *conn) submitWait(rep *replica, r *wire.ClientRequest, call *serverCall) {
	o := rep.oracle
	k := c.world.oracle.ops[binary.BigEndian.Uint32(r.Body[waitQueryBytes:])-1]
	read := sort.Search(len(o.changes), func(i int) bool { return o.changes[i].index > uint64(r.Consistency.MinIndex) })
	k.waiter.changesRead = max(k.waiter.changesRead, uint64(read))
	call.method = wire.MethodQuery // A wait request has the same response format as a query.
	cancel := rep.core.Wait(&rep.inputs, r.Body, r.Consistency, !r.Any, call)
	rep.waits = append(rep.waits, heldWait{call, k.waiter.condition, cancel})
}

// cancelWait handles wait_cancel.
func (c *conn) cancelWait(id uint32) {
	for _, r := range c.host.replicas {
		for _, held := range r.waits {
			if held.call.conn == c && held.call.id == id {
				held.cancel(server.ErrNotSent)
			}
		}
	}
}

// endAbandonedWaits ends the wait requests of closed connections, as the listener of a real server does.
func (r *replica) endAbandonedWaits() {
	for _, held := range r.waits {
		if !held.call.conn.open {
			held.cancel(server.ErrClosed)
		}
	}
	r.waits = slices.DeleteFunc(r.waits, func(held heldWait) bool { return held.call.ended })
}

// checkWaits checks, after a turn's jobs were queued, that the replica holds no waiting query that it could answer, and
// none at all without a leader. It skips these checks while the apply queue has jobs.
func (r *replica) checkWaits() {
	r.endAbandonedWaits()
	if len(r.waits) == 0 || r.seen.stopped {
		return
	}
	w, held := r.host.world, int(r.core.Status().Waiters.Waiting)
	if held > 0 {
		w.countSituation(sawWaiter)
	}
	unanswerable := 0
	for _, wait := range r.waits {
		if !wait.condition.holdsOn(r.machine) {
			unanswerable++
		}
	}
	switch {
	case len(r.jobQueues[core.LaneApply]) > 0:
	case held > unanswerable+r.directWaits:
		w.fail(checkWakeUp, "server %v group %d holds %d waiting queries, but only %d have no answer after %d changes",
			r.host, r.group, held, unanswerable, r.machine.count)
	case held > 0 && r.seen.leader == 0:
		w.fail(checkWaiterLeaves, "server %v group %d holds %d waiting queries without a leader", r.host, r.group, held)
	}
}

// checkAnswer checks the outcome of a waiting query. The usual checks for reads run in addition.
func (x *waiter) checkAnswer(result []byte, err error) {
	k := x.op
	w := k.group.world
	if errors.Is(err, client.ErrQuery) {
		w.fail(checkWaiterLeaves, "waiting query %d failed: %s", k.number, firstLine(err))
	}
	if err != nil || len(result) < 8 {
		return
	}
	count := binary.BigEndian.Uint64(result)
	if x.changesRead > 0 {
		w.countSituation(sawWaiterAnswered)
	}
	if count < x.changesRead {
		w.fail(checkWaiterForward, "waiting query %d was answered after %d changes, but had no answer after %d", k.number, count, x.changesRead)
	}
}

// finishWaiters waits for the waiting queries whose condition holds to end, and cancels the rest. The servers must then
// drop the cancelled queries.
func (w *world) finishWaiters() {
	w.waitFor(w.answerTimeout(), checkWaiterLeaves, func() string {
		for _, x := range w.waiters {
			o := x.op.group
			if v := o.keys[x.op.key].versionAt(uint64(len(o.changes))); !x.op.ended && x.condition.holds(v.register, v.list) {
				return sprintf("query %d of group %d still waits for a change that has happened", x.op.number, o.group)
			}
		}
		return ""
	})
	w.waitersEnded = true
	for _, x := range w.waiters {
		x.op.client.cancelWaiter(x.op)
	}
	w.waitFor(w.answerTimeout(), checkWakeUp, func() string {
		for _, h := range w.hosts {
			for _, r := range h.replicas {
				if !h.up {
					break
				}
				r.endAbandonedWaits()
				if r.core.Status().Waiters.Waiting > 0 {
					return sprintf("server %v group %d holds queries that were cancelled", h, r.group)
				}
			}
		}
		return ""
	})
}

// directWait is a waiting query that goes to a replica without a client.
type directWait struct {
	ended bool
	err   error
}

// Complete implements server.Completion.
func (d *directWait) Complete(_ []byte, err error) { d.ended, d.err = true, err }

// checkWaiterOnMutedFollower drops all messages from a follower that holds a waiting query. The follower still has a leader, but
// may never learn that the awaited write is committed. It must end the query anyway, so that a client could retry elsewhere.
func (w *world) checkWaiterOnMutedFollower() {
	if w.failure != nil || w.plan.Seed%4 != 1 || w.plan.user != nil || w.leaderOf(0) == nil {
		return
	}
	o, leader := w.oracle.groups[0], w.leaderOf(0)
	k := slices.IndexFunc(w.hosts, func(h *host) bool { return h.up && h != leader.host && h.hasIntactStore() && w.isMember(0, h) })
	if k < 0 || !hasQuorum(leader.seen.membership, func(v raft.Member) bool {
		return w.hostOf(v) != w.hosts[k] && w.hostOf(v).hasIntactStore()
	}) {
		return
	}
	r, wait := w.hosts[k].replicas[0], new(directWait)
	query := binary.BigEndian.AppendUint32(o.nextChangeOf(0).encode(), 0)
	r.directWaits++
	defer func() { r.directWaits-- }()
	defer r.core.Wait(&r.inputs, query, raft.Consistency{}, false, wait)(server.ErrNotSent)
	r.scheduleTurn()
	w.runUntil(w.now + w.plan.ElectionTimeoutMax)
	w.traceBoth("no message of server %v arrives any more", r.host)
	end := w.net.addCut(func(from, _ int) bool { return from == r.host.number })
	if w.failure == nil && w.leaderOf(0) != nil {
		w.probeGroup(0, CallAppend) // a write to key 0
	}
	w.waitFor(cutOffTimeouts*w.plan.ElectionTimeoutMax, checkWaiterLeaves, func() string {
		if wait.ended {
			return ""
		}
		return sprintf("server %v still holds a query that waits for a change that has happened", r.host)
	})
	end()
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
}

// recordCommitNotice records the index and term that m reports as committed, if m is a commit notice.
func (r *replica) recordCommitNotice(m *raft.Message) {
	const topicCommit = 35 // docs/dev/internal-formats.md
	var notice struct {
		Index raft.Index `msgpack:"index"`
		Term  raft.Term  `msgpack:"term"`
	}
	if len(m.Notice) > 0 && m.Notice[0] == topicCommit && wire.DecodeClientValue(m.Notice[1:], &notice) == nil {
		r.commitNotices = append(r.commitNotices, entryID{notice.Index, notice.Term})
	}
}

// hasCommitNotice reports whether the replica has received a commit notice for its entry at index.
func (r *replica) hasCommitNotice(index raft.Index) bool {
	term, _, ok := r.log.requested.entryAt(index)
	return ok && slices.Contains(r.commitNotices, entryID{index, term})
}
