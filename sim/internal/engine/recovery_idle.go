package engine

import (
	"errors"
	"time"

	"github.com/oarlock/oarlock/client"
	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// idleCommands is the number of commands that each group receives during checkIdlePeriod.
const idleCommands = 8

// recordDelay extends delayedUntil to the end of a step that starts now and takes d, if d exceeds normalMax because of a fault.
func (w *world) recordDelay(d, normalMax time.Duration) {
	if d > normalMax {
		w.delayedUntil = max(w.delayedUntil, w.now+d)
	}
}

// waitForDelayedSteps waits for the steps that a fault has delayed past the end of the fault phase. The duration of a
// step is fixed when the step starts, so a slow sync or apply can outlast its fault. A leader that waits an election
// timeout for such a step is right to transfer leadership. The check for needless elections can therefore only start
// after these steps, the saves queued behind them and any resulting transfer have completed.
func (w *world) waitForDelayedSteps(within time.Duration) {
	if w.delayedUntil < startTime+w.plan.Trouble {
		return
	}
	w.runUntil(max(w.now, w.delayedUntil))
	w.waitFor(within, checkConverges, w.pendingSaves)
	w.waitFor(within, checkChangeCompletes, w.pendingChange)
	w.waitFor(within, checkPriority, w.wrongLeaderPriority)
	w.waitFor(within, checkConverges, w.convergenceCondition())
}

// pendingSaves names a server that has a save in progress, or returns "" if no server has one.
func (w *world) pendingSaves() string {
	for _, h := range w.hosts {
		for _, r := range h.replicas {
			if h.up && r.savesInFlight > 0 {
				return sprintf("server %v has not completed a save of group %d", h, r.group)
			}
		}
	}
	return ""
}

// checkIdlePeriod runs the cluster for d with no faults and few commands. No term may change, and the servers may send
// only as many messages as the heartbeats and the few entries need.
func (w *world) checkIdlePeriod(d time.Duration) {
	if w.failure != nil {
		return
	}
	terms, before := make([]raft.Term, len(w.oracle.groups)), make([]groupOracle, len(w.oracle.groups))
	for g, o := range w.oracle.groups {
		terms[g], before[g] = w.leaderOf(g).seen.term, *o
	}
	began := w.now
	var calls []*op
	for range idleCommands {
		for g := range w.oracle.groups {
			if w.failure == nil && w.leaderOf(g) != nil {
				calls = append(calls, w.probeGroup(g, CallAppend))
			}
		}
		w.runUntil(w.now + d/idleCommands)
	}
	w.waitFor(w.probeTimeout(), checkAvailability, func() string { return describeUnanswered(calls) })
	for g, o := range w.oracle.groups {
		if r := w.leaderOf(g); w.failure == nil && (r == nil || r.seen.term != terms[g]) {
			w.fail(checkNoNeedlessElection, "group %d: term %d has ended, although nothing had failed", o.group, terms[g])
		}
		w.checkMessageCount(o, o.messages-before[g].messages, int(o.commitMax-before[g].commitMax), w.now-began)
	}
}

// waitForProbes waits until the probes are answered. The deadline is extended if a server is fetching a snapshot,
// because the majority may depend on that server, and its last chunk request may have been lost.
func (w *world) waitForProbes(calls []*op) {
	missing := func() string { return describeUnanswered(calls) }
	began, within := w.now, w.probeTimeout()+w.firstCommandDelay()
	for w.failure == nil && w.now < began+within && !w.isFetchingSnapshot() && missing() != "" {
		w.runUntil(w.now + 20*time.Millisecond)
	}
	if w.isFetchingSnapshot() {
		within += chunkTimeout
	}
	if w.withholdsAnswers() { // A new build waits once for a silent member (design/upgrades.md#answers).
		within += core.ReadTimeoutFactor * w.plan.longestTimeout()
	}
	w.waitForSince(began, within, checkAvailability, missing)
}

func (w *world) withholdsAnswers() bool {
	for g := range w.oracle.groups {
		if r := w.leaderOf(g); r != nil && r.core.WithheldAnswers() > 0 {
			return true
		}
	}
	return false
}

// checkMessageCount limits the messages that a group sends in d. It allows a request and a response per heartbeat and
// peer, and a few messages per peer for each entry and state check. It also allows the repeated requests of servers
// that are refused or have lost their log.
func (w *world) checkMessageCount(o *groupOracle, sent, entries int, d time.Duration) {
	peers := len(w.hosts) - 1
	beats := int(d/w.plan.HeartbeatInterval) + 2
	stateChecks := int(d/w.plan.checkInterval()) + 1
	most := peers * (2*beats + 6*(entries+1) + 5*stateChecks)
	for _, h := range w.hosts {
		if !h.hasIntactStore() || !w.isMember(int(o.group-1), h) {
			most += 4 * peers * beats
		}
	}
	if w.plan.rival != rivalNone {
		most += beats // Delayed messages of the rival cluster still arrive, and are refused.
	}
	if sent > most {
		w.fail(checkMessages, "group %d sent %d messages for %d entries in %v, but %d are enough", o.group, sent, entries, d, most)
	}
}

// checkSnapshotsAndMembership checks that no server keeps fetching or being offered snapshots after the faults have
// ended, and that all members use the committed membership.
func (w *world) checkSnapshotsAndMembership() {
	for g, o := range w.oracle.groups {
		if w.failure != nil {
			return
		}
		taken := 0 // taken is the most snapshots that any server has taken since the last fault.
		for _, h := range w.hosts {
			if h.up && h.hasIntactStore() {
				taken = max(taken, h.replicas[g].snapshotsTaken)
				if m := h.replicas[g].core.Status().Membership; w.isMember(g, h) && !m.Equal(o.committedMembership().Membership) {
					w.fail(checkChangeCompletes, "group %d: server %v ends with the membership %+v", o.group, h, m)
				}
			}
		}
		for _, h := range w.hosts {
			offers := 0
			for k := range o.offers {
				if k.to == (storeRef{h.id, h.identity.Store}) {
					offers++
				}
			}
			if h.up && h.replicas[g].fetches > 2+taken {
				w.fail(checkSnapshotOffers, "group %d: server %v has fetched %d snapshots, but the leader took only %d", o.group, h, h.replicas[g].fetches, taken)
			}
			if offers > 2+taken {
				w.fail(checkSnapshotOffers, "group %d: server %v was offered %d snapshots, but the leader took only %d", o.group, h, offers, taken)
			}
		}
	}
}

// checkStoppedCluster ends a run whose faults have destroyed a majority. The group must have no leader and give no
// wrong answer, every call must end when it is cancelled, and each affected server must report its problem.
func (w *world) checkStoppedCluster() {
	w.countSituation(sawNoMajority)
	w.runUntil(w.now + leaderWaitTimeouts*w.plan.ElectionTimeoutMax)
	intact := 0
	for g, o := range w.oracle.groups {
		intact = 0
		left := func(h *host) bool {
			return h.damage == nil && h.formatCount == 1 && !o.logs[h.number-1].requested.hard.Lost
		}
		for _, h := range w.hosts {
			if left(h) {
				intact++
			}
		}
		if r := w.leaderOf(g); r != nil && !hasQuorum(r.seen.membership, func(v raft.Member) bool { return left(w.hostOf(v)) }) {
			w.fail(checkMajorityLossStops, "group %d has the leader %v, although only %d of %d stores are left", o.group, r.host, intact, len(w.hosts))
		}
	}
	for _, h := range w.hosts {
		h.checkReportsFailure(intact)
	}
	for _, c := range w.clients {
		for _, k := range w.oracle.ops {
			if k.client == c && !k.ended && w.failure == nil {
				c.core.Cancel(w.now, k.handle, errCallCancelled)
				c.runActions()
			}
		}
	}
	w.waitFor(time.Second, checkAnswered, func() string { return describeUnanswered(w.oracle.ops) })
}

var errCallCancelled = client.ErrNotSent

// checkReportsFailure checks that a server that cannot take part in its group reports the reason. A damaged store must
// fail with ErrDamaged. A wiped store must report that it is refused, provided that an intact server is left to refuse
// it.
func (h *host) checkReportsFailure(intact int) {
	w := h.world
	if h.damage != nil && (!errors.Is(h.damage, persistentlog.ErrDamaged) || h.up) {
		w.fail(checkMajorityLossStops, "server %v has stopped for a reason other than damage: %s", h, firstLine(h.damage))
	}
	for g, o := range w.oracle.groups {
		if h.up && o.logs[h.number-1].durable.hard.Lost && h.replicas[g].core.Status().Refused.Reason != raft.RefusalLostLog {
			w.fail(checkMajorityLossStops, "group %d: server %v has lost log entries, but does not report it", o.group, h)
		}
	}
	if h.formatCount == 1 || !h.up || intact == 0 {
		return
	}
	for g, r := range h.replicas {
		st := r.core.Status()
		switch st.Refused.Reason {
		case raft.RefusalUnrecognizedStore, raft.RefusalLostBootstrap, raft.RefusalAlreadyBootstrapped:
		default:
			w.fail(checkMajorityLossStops, "group %d: server %d has a new, empty store, but reports %q", g+1, h.id, st.Refusal)
		}
	}
}
