package engine

import (
	"math/rand/v2"
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
)

// The checks in this file give one server of a recovered cluster a link that passes heartbeats, but is of little use.

var (
	checkStallReported = &check{160, "a leader reports exactly those members as stalled that receive no entries", nil}
	checkSickGivesWay  = &check{161, "a leader whose link alone is slow, or drops large messages, is replaced", nil}
	checkSickStaysOut  = &check{162, "leadership does not return to a server with such a link", nil}
)

const (
	// One seed in sickSeedInterval has a sick link, and so has every seed with priorities.
	sickSeedInterval = 12
	sickLinkTimeout  = 45 * time.Second
	// smallBlockBytes is the size of the largest append that passes a link which drops large messages.
	smallBlockBytes = 200
)

// sickLink is a fault of all connections between one host and the others.
type sickLink struct {
	host *host
	// dropsSent and dropsReceived are true if large appends get lost in that direction.
	dropsSent, dropsReceived bool
	delay                    time.Duration // of what the host sends
}

func (s *sickLink) drops(from, to *host, m *raft.Message) bool {
	return (s.dropsSent && from == s.host || s.dropsReceived && to == s.host) && blockBytes(m.Blocks) > smallBlockBytes
}

func (s *sickLink) delayFrom(h *host) time.Duration {
	if h != s.host {
		return 0
	}
	return s.delay
}

// checkSickLink runs one of the checks below, if the first group has at least three voters and all are healthy.
func (w *world) checkSickLink() {
	random := rand.New(rand.NewPCG(w.plan.Seed, 140))
	chosen := random.IntN(sickSeedInterval) == 0 || len(w.plan.Priorities) > 0
	if w.failure != nil || w.plan.user != nil || !chosen || !w.allMembersHealthy(0) {
		return
	}
	voters := w.oracle.groups[0].committedMembership().Membership.Voters
	w.waitForPreferredLeaders()
	if w.failure != nil || len(voters) < 3 || len(w.fullVoters()) < 2 {
		return
	}
	leader, sick := w.leaderOf(0), w.hostOf(voters[random.IntN(len(voters))])
	switch kind := random.IntN(3); {
	case kind == 0:
		w.checkSlowLeader(leader)
	case kind == 1 || sick == leader.host:
		w.checkLeaderWithoutLargeMessages(leader, random.IntN(2) == 0)
	default:
		w.checkStalledFollower(leader, sick)
	}
	w.net.sick = sickLink{}
	w.runUntil(w.now + 4*w.plan.ElectionTimeoutMax) // Let the delayed messages arrive.
	w.waitForPreferredLeaders()
	w.waitFor(snapshotRecoveryTimeout, checkConverges, w.convergenceCondition())
}

// proposeLarge proposes a command that a sickLink drops.
func (r *replica) proposeLarge() {
	k := r.host.world.newOp(CallAppend, 0, r.oracle)
	body := command{commandKind(CallAppend), k.number, k.key, 0}.encode(smallBlockBytes)
	r.inputs.Propose(core.Proposal{Group: r.group, Kind: raft.KindCommand, Command: body}, probeCompletion{k})
	r.scheduleTurn()
}

func (w *world) checkStalledFollower(leader *replica, sick *host) {
	w.traceBoth("server %v receives no large messages any more", sick)
	w.net.sick = sickLink{host: sick, dropsReceived: true}
	term := leader.seen.term
	leader.proposeLarge()
	w.runUntil(w.now + w.plan.ElectionTimeoutMax) // Let the command reach the log.
	w.waitFor(sickLinkTimeout, checkStallReported, func() string {
		st := leader.core.Status()
		for _, p := range st.Progress {
			lacks := p.Store == sick.identity.Store && p.Match < st.Next-1 // A snapshot may have brought the command.
			if p.Stalled != lacks {
				return sprintf("only server %v receives no entries, but the leader reports %+v", sick, p)
			}
		}
		return ""
	})
	w.runUntil(w.now + settleTimeouts*w.plan.ElectionTimeoutMax)
	if w.failure == nil && (w.leaderOf(0) != leader || leader.seen.term != term) {
		w.fail(checkLeaderStays, "group 1: term %d has ended, although only server %v received no entries", term, sick)
	}
}

func (w *world) checkLeaderWithoutLargeMessages(leader *replica, bothWays bool) {
	w.traceBoth("the large messages of server %v get lost", leader.host)
	w.net.sick = sickLink{host: leader.host, dropsSent: true, dropsReceived: bothWays}
	leader.proposeLarge()
	w.checkGivesWay(leader, 15*time.Second)
}

// checkSlowLeader delays a leader's messages more and more, so that the election timeout can keep up.
func (w *world) checkSlowLeader(leader *replica) {
	w.traceBoth("the messages of server %v become slow", leader.host)
	for step := range time.Duration(12) {
		w.net.sick = sickLink{host: leader.host, delay: (step + 1) * w.plan.ElectionTimeoutMin / 4}
		w.readAndWait(w.plan.ElectionTimeoutMin)
	}
	w.checkGivesWay(leader, 35*time.Second+leaderWaitTimeouts*w.plan.ElectionTimeoutMax) // It declines for only 30 s.
}

// readAndWait keeps the first group in use, because a quiet leader has no reason to give way.
func (w *world) readAndWait(d time.Duration) {
	if w.leaderOf(0) != nil {
		w.probeGroup(0, CallRead)
	}
	w.runUntil(w.now + d)
}

// checkGivesWay requires that another server takes over, and that sick does not lead for the given time after that.
func (w *world) checkGivesWay(sick *replica, staysOut time.Duration) {
	w.waitFor(sickLinkTimeout, checkSickGivesWay, func() string {
		w.readAndWait(time.Second)
		if r := w.leaderOf(0); r == nil || r == sick {
			return sprintf("no server has taken group 1 over from server %v", sick.host)
		}
		return ""
	})
	for end := w.now + staysOut; w.failure == nil && w.now < end; w.runUntil(w.now + w.plan.HeartbeatInterval) {
		if sick.seen.role == raft.RoleLeader && w.leaderOf(0) == sick {
			w.fail(checkSickStaysOut, "server %v leads group 1 again, in term %d", sick.host, sick.seen.term)
		}
	}
}

// isFarFromOthers reports whether the environment makes a host much slower than two others are to each other, and too
// slow for the configured timeout. Such a host need not lead.
func (h *host) isFarFromOthers() bool {
	p := h.world.plan
	if p.environment == nil {
		return false
	}
	roundTrip := func(h *host) float64 { return float64(p.environment.roundTrip) * p.distance(h.number) }
	near := 0
	for _, other := range h.world.hosts {
		if roundTrip(other) < 0.6*roundTrip(h) {
			near++
		}
	}
	return near >= 2 && roundTrip(h) > 0.8*float64(p.ElectionTimeoutMin)
}
