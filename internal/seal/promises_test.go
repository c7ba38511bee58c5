package seal

import (
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// This file has what the search demands of each world. Each exception is one of the limits in design/upgrades.md#seals.

// checkProcess checks a process that has executed the whole log. Reads, answers and reports all rely on this.
func (s *search) checkProcess(h *history, p *process) {
	sealed := h.lastSeal
	differs := p.state&h.upTo(sealed.check) != sealed.state
	switch {
	case differs && !p.isStopped():
		s.fail("a replica serves a state that contradicts a seal", *p)
	case !differs && p.isStopped():
		s.fail("a replica with the sealed state is stopped", *p)
	case differs && (p.IsSure() || p.MayPublish(raft.Index(p.disk.snapshot), false)):
		s.fail("a stopped replica vouches for its state", *p)
	case differs || h.isDamaged(p.state):
		return
	}
	if (p.state^h.right)&h.upTo(p.vote().sure) != 0 {
		s.fail("a replica is sure of a wrong state", *p)
	}
	if !p.MayPublish(raft.Index(sealed.check), false) {
		s.fail("a sealed state cannot become a snapshot", *p)
	}
	isUntrusted := func(at *history) bool { return at.ownBits() != 0 && at.trusted != p.build() }
	tail := h.prefixes[max(sealed.check, p.disk.snapshot)+1:]
	if !p.IsSure() && !slices.ContainsFunc(tail, isUntrusted) {
		s.fail("a replica that has followed the trusted build is not sure", *p)
	}
}

// checkSnapshot checks that a process adds nothing to a snapshot that a seal has refuted, even if it has skipped that seal.
func (s *search) checkSnapshot(h *history, p *process, published disk) {
	sealed := h.prefixes[p.applied].lastSeal
	added := h.upTo(min(published.snapshot, sealed.check)) &^ h.upTo(p.disk.snapshot)
	if (published.saved^sealed.state)&added&changedBits != 0 {
		s.fail("a snapshot contradicts a seal", *p, published)
	}
}

func (s *search) checkRuling(h *history, p poll, r ruling) {
	agrees := func(v vote) bool { return v.counts() && v.state == r.state }
	switch {
	case !s.hasQuorum(p):
		if r.exists() {
			s.fail("a minority seals", p, r)
		}
		return
	case r.isUnanimous && count(p.votes[:], agrees) < s.full:
		s.fail("the way back ends without a full member", p, r)
	}
	if s.checkOperator(p, r) {
		return
	}
	s.checkMajority(h, p, r)
	s.checkEarlyRulings(p, r)
	if !r.exists() {
		return
	}
	if r.state&h.upTo(h.lastSeal.check) != h.lastSeal.state {
		s.fail("a seal contradicts an earlier one", p, r)
	}
	// An answer needs a sure replica. So this says that only the limit of the tail, or damage, contradicts one.
	isContradicted := func(v vote) bool { return v.counts() && (v.state^r.state)&h.upTo(v.sure) != 0 }
	hasDamage := slices.ContainsFunc(p.votes[:], func(v vote) bool { return h.isDamaged(v.state) })
	if !hasDamage && slices.ContainsFunc(p.votes[:], isContradicted) {
		s.fail("a seal contradicts an answer of which a reporter is sure", p, r)
	}
	isNews := r.build != h.trusted || r.state != h.right && !h.isDamaged(r.state)
	if isNews && !r.overrules {
		s.fail("a seal overrules without saying so", p, r)
	}
}

// checkOperator reports whether the operator's request decides the poll.
func (s *search) checkOperator(p poll, r ruling) bool {
	if k := slices.IndexFunc(p.votes[:], func(v vote) bool { return v.isReleased }); k >= 0 {
		if !r.forced || !r.overrules || r.state != p.votes[k].state || r.build != p.votes[k].build {
			s.fail("a release does not seal its replica", p, r)
		}
		return true
	}
	areAllEqual := count(p.votes[:], func(v vote) bool { return v.hasReported && v.state == p.votes[0].state }) == s.full
	mayForce := p.isDismissal && areAllEqual
	if r.forced && !mayForce {
		s.fail("a seal is forced without an operator, or a dismissal chooses between states", p, r)
	}
	if mayForce && !r.forced && count(p.votes[:], vote.counts) < s.full {
		s.fail("a dismissal leaves a replica stopped or in doubt", p, r)
	}
	return r.forced
}

// checkMajority checks rules 3 and 4. It counts the commands of which a replica is sure, because no other entry proves anything.
func (s *search) checkMajority(h *history, p poll, r ruling) {
	var best []vote
	rank := func(v vote) int {
		if v.build == h.trusted {
			return 2*h.prefixes[v.sure].commands + 1
		}
		return 2 * h.prefixes[v.sure].commands
	}
	for i := range s.full {
		switch v := p.votes[(int(p.oldest)+i)%s.full]; {
		case !v.counts():
		case len(best) == 0 || rank(v) > rank(best[0]):
			best = append(best[:0], v)
		case rank(v) == rank(best[0]):
			best = append(best, v)
		}
	}
	winner := slices.IndexFunc(best, func(v vote) bool {
		return 2*count(best, func(other vote) bool { return other.state == v.state }) > len(best)
	})
	switch {
	case winner < 0 && r.exists():
		s.fail("a seal has no majority of the surest replicas", p, r)
	case winner < 0:
		return
	case !r.exists():
		s.fail("a minority stops the writes", p)
	case r.state != best[winner].state:
		s.fail("the surest replicas are outvoted", p, r)
	default:
		s.checkTrust(h, p, r, best[winner].build)
	}
}

// checkTrust checks rule 4. oldest is the build of the deciding process that has run longest.
func (s *search) checkTrust(h *history, p poll, r ruling, oldest build) {
	agrees := func(b build) bool {
		return slices.ContainsFunc(p.votes[:], func(v vote) bool { return v.counts() && v.build == b && v.state == r.state })
	}
	switch lost := h.lostTrust(); {
	case agrees(lost):
		if r.build != lost {
			s.fail("one absence ends the say of the previous program", p, r)
		}
	case agrees(h.trusted):
		if r.build != h.trusted {
			s.fail("a build that agrees loses the trust", p, r)
		}
	case r.build != oldest:
		s.fail("the trust goes to a newer process", p, r)
	}
}

// lostTrust returns the build from which the last move has taken the trust. It returns none if that move has given the trust back,
// or if an operator has chosen a state since.
func (h *history) lostTrust() build {
	if h.last == 0 || h.seal.forced {
		return 0
	}
	before := h.prefixes[h.last-1]
	switch lost := before.lostTrust(); h.trusted {
	case before.trusted:
		return lost
	case lost:
		return 0
	}
	return before.trusted
}

// checkEarlyRulings checks that the order in which the reports arrive does not matter.
func (s *search) checkEarlyRulings(p poll, final ruling) {
	for i, v := range p.votes {
		if !v.hasReported {
			continue
		}
		early := p
		early.votes[i] = vote{build: v.build}
		if r := s.decide(early); r.exists() && (r.state != final.state || r.build != final.build) {
			s.fail("an awaited report would have changed the seal", p, i, r)
		}
	}
}

// checkAnswers checks each answer of a group with all members in reach, none stopped, and no damage.
func (s *search) checkAnswers(h *history, servers [fullMax]*server) {
	var choices [fullMax][]vote
	for i, v := range servers[:s.full] {
		choices[i] = v.votes
	}
	for votes := range combinations(choices) {
		members := votes[:s.full]
		if slices.ContainsFunc(members, func(v vote) bool { return v.abstains || h.isDamaged(v.state) }) {
			continue
		}
		for _, leader := range members {
			isSame := func(v vote) bool { return v.state == leader.state }
			isSure := slices.ContainsFunc(members, func(v vote) bool { return isSame(v) && v.sure == h.last })
			if !(Outcomes{IsSure: isSure, Voters: count(members, isSame), InReach: s.full}).MayAnswer() {
				continue
			}
			if leader.state != h.right {
				s.fail("the leader gives a wrong answer", votes)
			}
			s.checkAnswerSurvives(h, votes, servers)
		}
	}
}

// checkAnswerSurvives kills each member, which may then restart with a build of the group. With three builds, of which the
// trusted one is always one, or while the trust moves, the limit of the tail applies instead.
func (s *search) checkAnswerSurvives(h *history, votes [fullMax]vote, servers [fullMax]*server) {
	has := func(b build) bool {
		return b == h.trusted || slices.ContainsFunc(votes[:], func(v vote) bool { return v.build == b })
	}
	if hasThreeBuilds := has(old) && has(faulty) && has(rebuilt); hasThreeBuilds || h.isTrustMoving {
		return
	}
	for victim, server := range servers[:s.full] {
		check := func(after vote) {
			p := h.poll(votes)
			p.votes[victim] = after
			if r := s.decide(p); r.exists() && r.state != h.right {
				s.fail("the death of one server undoes an answer", votes, p, r)
			}
		}
		check(vote{})
		for _, restarted := range server.votes {
			if has(restarted.build) && !h.isDamaged(restarted.state) {
				check(restarted)
			}
		}
	}
}

// A cluster plays on from a world, without restarts. A member that is down has no build.
type cluster struct {
	log     *history
	members [fullMax]process
}

func startCluster(w world, builds [fullMax]build) cluster {
	c := cluster{log: w.log}
	for i, b := range builds {
		if b != 0 {
			c.members[i] = w.disks[i].start(w.log, b)
		}
	}
	return c
}

// poll lets the members execute the log, and report its open check.
func (c *cluster) poll() poll {
	var votes [fullMax]vote
	for i := range c.members {
		if p := &c.members[i]; p.Build != 0 {
			p.runTo(c.log, c.log.last)
			votes[i] = p.vote()
		}
	}
	return c.log.poll(votes)
}

// seal appends a seal and the next check.
func (c *cluster) seal(r ruling) { c.log = c.log.sealedBy(r.decision).with(entry{kind: checkEntry}) }

// checkCorrectRelease runs each mix of correct builds in each quorum, under a load that puts a command before each seal.
func (s *search) checkCorrectRelease(w world) {
	if w.log.hasChanged || s.hasDamage {
		return
	}
	var choices [fullMax][]build
	for i := range s.full {
		choices[i] = []build{0, old, faulty, rebuilt}
	}
	for builds := range combinations(choices) {
		c := startCluster(w, builds)
		if !s.hasQuorum(c.poll()) {
			continue
		}
		// One seal may move the trust, and the next one covers the commands before it.
		var r ruling
		for range 3 {
			p := c.poll()
			r = s.decide(p)
			if !r.exists() || count(p.votes[:], vote.counts) < s.reporters(p) {
				s.fail("a correct release stops a replica or the writes", builds, c.log)
			}
			if s.reporters(p) == s.full && !r.isUnanimous {
				s.fail("a correct release is not activated", builds, c.log)
			}
			c.log = c.log.with(entry{kind: plainCommand})
			c.seal(r)
		}
		if r.overrules {
			s.fail("the trust never settles", builds, c.log)
		}
	}
}

// checkWayForward demands a program that brings all members back. If that program may have answered, it must keep its answers.
// Only damage may need a release, because no program repeats it.
func (s *search) checkWayForward(w world, servers [fullMax]*server) {
	hasDamage := w.log.right&damagedBits != 0 || slices.ContainsFunc(w.disks[:], func(d disk) bool { return d.saved&damagedBits != 0 })
	if hasDamage {
		if _, ok := s.restartAll(w, old, true); !ok {
			s.fail("a release is no way forward")
		}
		return
	}
	hasWay := false
	for b := old; b <= rebuilt; b++ {
		reached, ok := s.restartAll(w, b, false)
		hasWay = hasWay || ok
		isSure := func(v vote) bool {
			return v.build == b && v.counts() && v.sure == w.log.last && !w.log.isDamaged(v.state)
		}
		mayHaveAnswered := slices.ContainsFunc(servers[:s.full], func(v *server) bool { return slices.ContainsFunc(v.votes, isSure) })
		if mayHaveAnswered && (!ok || reached != w.log.right) {
			s.fail("no way forward keeps the answers", b)
		}
	}
	if !hasWay {
		s.fail("there is no way forward without a dismissal")
	}
}

// restartAll starts one build everywhere, and replaces the states that are still stopped. It returns the state that all then serve.
func (s *search) restartAll(w world, b build, releasesFirst bool) (_ state, ok bool) {
	var builds [fullMax]build
	for i := range s.full {
		builds[i] = b
	}
	c := startCluster(w, builds)
	p := c.poll()
	p.votes[0].isReleased = releasesFirst
	r := s.decide(p)
	c.seal(r)
	c.poll()
	members := c.members[:s.full]
	source := slices.IndexFunc(members, func(p process) bool { return p.IsSure() })
	if !r.exists() || source < 0 {
		return 0, false
	}
	fetched, ok := members[source].publish(c.log, c.log.last-1)
	for i := range members {
		if members[i].isStopped() {
			members[i] = fetched.start(c.log, b)
		}
	}
	return r.state, ok && s.decide(c.poll()).isUnanimous
}
