package replica

import (
	"time"

	"github.com/oarlock/oarlock/internal/replica/links"
	"github.com/oarlock/oarlock/raft"
)

// This file connects a replica to its server's links (design/server.md#quiet-groups). A quiet replica has a turn only
// when it has input or a deadline. A part that relies on heartbeats to trigger its turns must return true from
// hasOpenWork, or set a deadline with whileQuiet.

// quietMode is the part of a replica that stops heartbeats while the group is idle, and resumes them when needed.
type quietMode struct {
	basePart
	seat   *links.Seat // the entry in the link table; nil without a table, before the first turn and after stop
	bonded bool        // the link table has this replica recorded as quiet
	called bool        // a follower of this quiet leader has woken
	busy   bool        // other groups are waiting during this turn
	born   bool        // the group was bootstrapped before this turn
	claim  string      // the replica's encoded application names at the end of the previous turn

	slot      slotUse
	slotUntil time.Duration // when a slot that is in use must be released
	retrying  bool          // an earlier campaign got a slot, but no leader has been known since
	// askedWithRecord is true if the latest bootstrap requests contained the bootstrap record.
	askedWithRecord bool
}

// slotUse says what a replica does with one of the server's slots.
type slotUse uint8

const (
	slotNone slotUse = iota
	slotAwaited
	slotCampaign
	slotWake
)

// hasLinks reports whether the replica may go quiet.
func (q *quietMode) hasLinks() bool { return q.seat != nil && q.r.shared.links.Active() }

// beginTurn passes the beats and lost connections recorded in the link table to the Node, before the Node gets any other input.
func (q *quietMode) beginTurn(now time.Duration, in *Inputs) {
	r := q.r
	table := r.shared.links
	if table == nil || r.stopErr != nil {
		return
	}
	if q.seat == nil {
		g := &r.group
		q.seat = table.Join(g.ID, links.Timing{Interval: g.HeartbeatInterval, Timeout: g.ElectionTimeoutMin, DiskTimeout: g.ElectionTimeoutMax})
		q.seat.SetMembers(r.membership.Members())
	}
	defer q.reportCongestion(now) // A quiet Node must get KeepQuiet first.
	if r.role == raft.RoleLeader {
		q.shareWindows()
	}
	r.node.SetStorageHung(table.DiskHung())
	r.node.SetStorageProgress(time.Duration(r.shared.savedAt.Load()))
	q.busy = in.busy && table.Active()
	r.node.SetBusy(q.busy)
	q.born = q.born || r.node.Bootstrap().Complete
	if !r.node.Quiet() {
		in.Unreachable = q.seat.TakeLosses(in.Unreachable)
		return
	}
	q.seat.TakeLosses(nil)
	var buffer [4]raft.Contact
	clusterTime, contacts, called := q.seat.Poll(now, buffer[:0])
	r.node.KeepQuiet(now, clusterTime, contacts)
	q.called = called
	for _, c := range contacts {
		q.noteContact(c)
	}
	leaderHasRequests := r.role == raft.RoleLeader && len(in.proposals)+len(in.adminRequests) > 0
	// A server that is left with one group sends no beats, so that group needs its heartbeats and timers again.
	if !table.Active() || leaderHasRequests {
		r.node.Wake(now)
	}
}

// noteContact treats a beat as a heartbeat on a follower, and as a heartbeat response on a leader.
func (q *quietMode) noteContact(c raft.Contact) {
	if q.r.role == raft.RoleLeader {
		q.r.upgrades.noteBeat(c)
	} else {
		q.r.waiting.noteBeat(c.At)
	}
}

// pace delays an election or the wake-up of a quiet group until the replica has one of the server's slots. It runs after
// the turn's messages, and before the Node's timers.
func (q *quietMode) pace(now time.Duration, in *Inputs) {
	r := q.r
	if q.seat == nil {
		return
	}
	r.node.HoldCampaign(false)
	switch born := q.born || r.node.Bootstrap().Complete; {
	case r.gate.barred && born && r.node.CampaignDue(now):
		q.releaseSlot()
		r.node.HoldCampaign(true)
	case !q.hasLinks():
		q.releaseSlot()
	case q.wantsWakeSlot():
		if q.acquireSlot(now, slotWake, q.slotClass(in, links.ClassNormal)) {
			r.node.Wake(now)
		}
	case !r.node.CampaignDue(now):
		if q.slot == slotAwaited {
			q.releaseSlot()
		}
	case born != q.born: // The first election needs no slot, because the bootstrap has already waited for one.
	case !born && q.slot == slotCampaign && now < q.slotUntil:
		// A bootstrap attempt sends two requests, first without and then with the bootstrap record. If the server is busy, do
		// not repeat either, because that would only slow it down.
		r.node.HoldCampaign(q.askedWithRecord == r.node.HasSavedBootstrap() && q.seat.Crowded())
		q.askedWithRecord = r.node.HasSavedBootstrap()
	default:
		if q.slot != slotAwaited {
			q.releaseSlot()
		}
		granted := q.acquireSlot(now, slotCampaign, q.campaignClass(in))
		q.retrying, q.askedWithRecord = q.retrying || granted, r.node.HasSavedBootstrap()
		r.node.HoldCampaign(!granted)
	}
}

// wantsWakeSlot reports whether the replica is quiet, and must wake for a follower or for background work.
func (q *quietMode) wantsWakeSlot() bool {
	if !q.r.node.Quiet() {
		return false
	}
	return q.called || q.r.node.Restless()
}

func (q *quietMode) campaignClass(in *Inputs) links.Class {
	switch quorum, first := q.r.node.Prospects(q.seat.Link); {
	case !quorum:
		return links.ClassHopeless
	case first && !q.retrying: // Retries get no priority, or elections that keep failing would starve other groups.
		return q.slotClass(in, links.ClassRanked)
	}
	return q.slotClass(in, links.ClassNormal)
}

func (q *quietMode) slotClass(in *Inputs, otherwise links.Class) links.Class {
	if len(in.proposals)+len(in.queries)+len(in.adminRequests) > 0 || q.r.wantsCommits() {
		return links.ClassUrgent
	}
	return otherwise
}

func (q *quietMode) acquireSlot(now time.Duration, use slotUse, class links.Class) bool {
	if !q.seat.AcquireSlot(class) {
		q.slot = slotAwaited
		return false
	}
	q.slot, q.slotUntil = use, now+q.r.timeoutMax()
	return true
}

func (q *quietMode) releaseSlot() {
	if q.slot != slotNone {
		q.slot = slotNone
		q.seat.ReleaseSlot()
	}
}

// endTurn lets the replica go quiet or wake, and records the change in the link table. It runs after the turn's other work.
func (q *quietMode) endTurn(now time.Duration, in *Inputs) {
	r := q.r
	if q.seat == nil {
		return
	}
	if r.work.Members != nil {
		q.seat.SetMembers(r.membership.Members())
	}
	q.seat.SetInflight(q.inflight)
	if q.hasLinks() && q.mustBeAwake(in) {
		r.node.Wake(now)
	}
	q.claim = r.identity.encoded
	if sleep, ok := q.seat.TakeOffer(); ok {
		q.bonded = true
		if r.node.FollowSleep(now, sleep) {
			q.releaseSlot()
		}
	}
	if q.bonded && !r.node.Quiet() {
		q.bonded, q.called = false, false
		q.seat.Wake()
	}
	if q.hasLinks() && now >= r.node.IdleAt() {
		if sleeps, ok := r.node.Sleep(now, q.seat.Link); ok {
			q.bonded = true
			q.seat.Sleep(now, r.node.ClusterTime(now), sleeps)
			q.releaseSlot()
		}
	}
	q.retrying = q.retrying && r.leader == 0
	slotExpired := q.slot > slotAwaited && now >= q.slotUntil
	campaignEnded := q.slot == slotCampaign && !r.node.Campaigning()
	if slotExpired || campaignEnded {
		q.releaseSlot()
	}
}

// mustBeAwake reports whether the replica has work that wakes it, or that keeps it from going quiet as a leader.
func (q *quietMode) mustBeAwake(in *Inputs) bool {
	r := q.r
	if r.role == raft.RoleLeader {
		return len(in.proposals) > 0 || r.hasOpenWork()
	}
	// A follower that is awake does not ask its parts, because Wake would change nothing.
	return r.node.Quiet() && r.hasOpenWork()
}

// isAbsent reports whether this leader is quiet and its link to the member m is down.
func (q *quietMode) isAbsent(m raft.Member) bool {
	return q.r.node.Quiet() && q.seat.Link(m) == raft.LinkDown
}

// deadline returns when the replica needs a turn to release its slot, go quiet or wake, or raft.Never.
func (q *quietMode) deadline() time.Duration {
	r, at := q.r, raft.Never
	if !q.hasLinks() {
		return at
	}
	consider := func(due time.Duration) {
		if due > r.now {
			at = min(at, due)
		}
	}
	if q.slot > slotAwaited {
		consider(q.slotUntil)
	}
	if !r.node.Quiet() {
		consider(r.node.IdleAt()) // Set a timer, because a sole member has no heartbeats to trigger turns.
		return at
	}
	if q.slot == slotNone && r.node.Restless() { // A reason to wake arose after quietMode.pace ran, so request another turn.
		return r.now
	}
	return at
}

// whileQuiet returns due if the replica is quiet and due is in the future, and raft.Never otherwise. Use it for work
// that needs no timer while the replica is awake, because heartbeats then cause regular turns.
func (q *quietMode) whileQuiet(due time.Duration) time.Duration {
	if due > q.r.now && q.r.node.Quiet() && q.hasLinks() {
		return due
	}
	return raft.Never
}

// hasOpenWork wakes a leader that has recorded another application name, because the followers learn it from a heartbeat.
func (q *quietMode) hasOpenWork() bool {
	return q.r.role == raft.RoleLeader && q.claim != q.r.identity.encoded
}

// addStatus sets st.Quiet. For a quiet leader, it also updates how long each follower has been silent and whether it is
// still distant, because the Node has not seen the beats since its last turn.
func (q *quietMode) addStatus(st *GroupStatus) {
	if st.Quiet = q.seat != nil && q.r.node.Quiet(); !st.Quiet {
		return
	}
	for i := range st.Progress {
		p := &st.Progress[i]
		p.Silent = q.seat.Silence(raft.Member{ID: p.ID, Store: p.Store}, p.Silent)
		p.Distant = p.Distant && q.seat.RoundTrip(raft.Member{ID: p.ID, Store: p.Store}) > q.r.node.SlowRoundTrip()
	}
}

// stop removes the replica from the link table, so that the other members stop relying on beats and run their timers.
func (q *quietMode) stop(error) {
	if seat := q.seat; seat != nil {
		*q = quietMode{basePart: q.basePart}
		seat.Leave()
	}
}
