package seal

import (
	"cmp"
	"flag"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// The search visits every world of a small group (design/upgrades.md#seals). A world is a log that ends with an open check, and the
// servers' disks. Three arguments keep the worlds few:
//
//   - A world has no processes. A server may restart with any build at any time, so each step tries every process that its disk allows.
//   - A server may lag. So what it does after its report can as well happen after the seal, and that covers late reports.
//   - A change of the leader only drops the open check, as a later check does.

var (
	fullFlag      = flag.Int("seal.full", 3, "full voters of the large search, at most 3")
	witnessesFlag = flag.Int("seal.witnesses", 0, "witnesses of the large search")
	commandsFlag  = flag.Int("seal.commands", 0, "commands in the log, at most 4; 0 skips the large search")
	checksFlag    = flag.Int("seal.checks", 3, "checks in the log, at most 5")
	faultsFlag    = flag.String("seal.faults", "", "any of doubt, damage and operator, with commas")
)

// bounds limits a search.
type bounds struct {
	group
	commands, checks int
	hasDoubt         bool // any report may abstain
	hasDamage        bool // the processes of one server may be damaged
	hasOperator      bool // any check may be a dismissal, or have a released replica
}

func TestSealsKeepTheirPromisesInSmallGroups(t *testing.T) {
	slowtest.Mark(t)
	alone, pair, three := group{full: 1}, group{full: 2, witnesses: 1}, group{full: 3}
	for _, b := range []bounds{
		{group: alone, commands: 2, checks: 3},
		{group: pair, commands: 2, checks: 2},
		{group: pair, commands: 1, checks: 2, hasDoubt: true, hasDamage: true, hasOperator: true},
		{group: pair, commands: 1, checks: 3},
		{group: three, commands: 1, checks: 1, hasDoubt: true, hasDamage: true, hasOperator: true},
		{group: three, commands: 2, checks: 2},
		{group: alone, commands: 1, checks: 4, hasOperator: true},
	} {
		explore(t, b)
	}
}

func TestSealsKeepTheirPromisesInALargeSearch(t *testing.T) {
	if *commandsFlag == 0 {
		t.Skip("needs -seal.commands")
	}
	has := func(fault string) bool { return strings.Contains(*faultsFlag, fault) }
	explore(t, bounds{group{*fullFlag, *witnessesFlag}, *commandsFlag, *checksFlag, has("doubt"), has("damage"), has("operator")})
}

type world struct {
	log   *history
	disks [fullMax]disk
}

type search struct {
	bounds
	t       *testing.T
	current world
	queue   []world
	parents map[world]world
	rulings map[poll]ruling
	servers map[serverKey]*server
	polled  map[pollsKey][]sealing
}

func explore(t *testing.T, b bounds) {
	s := &search{
		bounds: b, t: t, parents: map[world]world{}, rulings: map[poll]ruling{},
		servers: map[serverKey]*server{}, polled: map[pollsKey][]sealing{},
	}
	var disks [fullMax]disk
	disks[0].isFrail = b.hasDamage
	s.visitNextChecks(emptyHistory(), disks)
	for len(s.queue) > 0 {
		s.current, s.queue = s.queue[0], s.queue[1:]
		s.expand(s.current)
	}
	t.Logf("%+v: %d worlds, %d polls", b, len(s.parents), len(s.rulings))
}

// fail ends the test with the worlds that lead to the current one.
func (s *search) fail(promise string, details ...any) {
	var trace []string
	for w := s.current; w.log != nil; w = s.parents[w] {
		trace = append(trace, fmt.Sprintf("%v; disks %+v", w.log, w.disks[:s.full]))
	}
	slices.Reverse(trace)
	s.t.Fatalf("%s: %+v\nin %+v, after\n%s", promise, details, s.bounds, strings.Join(trace, "\n"))
}

func (s *search) visit(w world) {
	// The order of the servers has no meaning. The frail one stays first.
	alike := w.disks[:s.full]
	if s.hasDamage {
		alike = alike[1:]
	}
	slices.SortFunc(alike, func(a, b disk) int {
		return cmp.Or(cmp.Compare(a.snapshot, b.snapshot), cmp.Compare(a.saved, b.saved), cmp.Compare(a.reported, b.reported))
	})
	if _, isKnown := s.parents[w]; !isKnown {
		s.parents[w] = s.current
		s.queue = append(s.queue, w)
	}
}

// withCommands returns h, and each log that adds only commands to it.
func (s *search) withCommands(h *history) []*history {
	all := []*history{h}
	if h.commands < s.commands {
		all = append(all, s.withCommands(h.with(entry{kind: plainCommand}))...)
		all = append(all, s.withCommands(h.with(entry{kind: changedCommand}))...)
	}
	return all
}

func (s *search) visitNextChecks(h *history, disks [fullMax]disk) {
	for _, longer := range s.withCommands(h) {
		s.visit(world{longer.with(entry{kind: checkEntry}), disks})
	}
}

func (s *search) expand(w world) {
	var servers [fullMax]*server
	for i, d := range w.disks[:s.full] {
		servers[i] = s.serverOf(w.log, d)
	}
	sealings := s.sealings(w.log, servers)
	s.checkAnswers(w.log, servers)
	s.checkCorrectRelease(w)
	s.checkWayForward(w, servers)
	s.visitSnapshots(w, servers)
	if w.log.checks == s.checks {
		return
	}
	s.visitNextChecks(w.log, w.disks)
	for _, one := range sealings {
		disks := w.disks
		for i, hasReported := range one.reporters {
			if hasReported {
				disks[i].reported = one.check
			}
		}
		for _, late := range s.withCommands(w.log) {
			s.visitNextChecks(late.sealedBy(one.decision), disks)
		}
	}
}

// visitSnapshots lets each server point to a snapshot of its own, or of another server.
func (s *search) visitSnapshots(w world, servers [fullMax]*server) {
	for i, own := range w.disks[:s.full] {
		next := w
		for _, published := range servers[i].published {
			next.disks[i] = published
			s.visit(next)
		}
		for k, source := range w.disks[:s.full] {
			isBehind := source.snapshot > max(own.snapshot, own.reported)
			isReplaced := servers[i].mayStop && servers[k].mayServe
			if isBehind || isReplaced {
				next.disks[i] = own
				next.disks[i].snapshot, next.disks[i].saved = source.snapshot, source.saved
				s.visit(next)
			}
		}
	}
}

type serverKey struct {
	log  *history
	disk disk
}

// A server has all that the processes on one disk can do with one log.
type server struct {
	votes             []vote // at the open check
	published         []disk
	mayStop, mayServe bool
}

func (s *search) serverOf(h *history, d disk) *server {
	if known := s.servers[serverKey{h, d}]; known != nil {
		return known
	}
	v := new(server)
	for p := range processes(h, d) {
		for p.applied < h.last {
			p.runTo(h, p.applied+1)
			for index := d.snapshot + 1; index <= p.applied; index++ {
				if published, ok := p.publish(h, index); ok {
					s.checkSnapshot(h, &p, published)
					v.published = appendNew(v.published, published)
				}
			}
		}
		s.checkProcess(h, &p)
		v.votes = appendNew(v.votes, p.vote())
		v.mayStop, v.mayServe = v.mayStop || p.isStopped(), v.mayServe || !p.isStopped()
	}
	s.servers[serverKey{h, d}] = v
	return v
}

// processes yields each process that can start on a disk. It may skip any seals but the last.
func processes(h *history, d disk) iter.Seq[process] {
	return func(yield func(process) bool) {
		for b := old; b <= rebuilt; b++ {
			for skips := range uint8(1) << max(h.seals-1, 0) {
				healthy := d.start(h, b)
				healthy.skips = skips
				damaged := healthy
				damaged.isDamaged = true
				if !yield(healthy) || d.isFrail && !yield(damaged) {
					return
				}
			}
		}
	}
}

func appendNew[T comparable](all []T, one T) []T {
	if slices.Contains(all, one) {
		return all
	}
	return append(all, one)
}

// combinations yields each way to take one of its choices for each server. A server without choices gets the zero value.
func combinations[T any](choices [fullMax][]T) iter.Seq[[fullMax]T] {
	return func(yield func([fullMax]T) bool) {
		for i := range choices {
			if len(choices[i]) == 0 {
				choices[i] = make([]T, 1)
			}
		}
		for _, a := range choices[0] {
			for _, b := range choices[1] {
				for _, c := range choices[2] {
					if !yield([fullMax]T{a, b, c}) {
						return
					}
				}
			}
		}
	}
}

// A sealing is a seal for the open check, and who has reported for it.
type sealing struct {
	decision
	reporters [fullMax]bool
}

// pollsKey identifies the worlds that have the same polls, though their disks differ.
type pollsKey struct {
	log   *history
	votes [fullMax][12]vote
}

// sealings checks every poll of the open check, and returns their seals.
func (s *search) sealings(h *history, servers [fullMax]*server) (all []sealing) {
	key := pollsKey{log: h}
	var choices [fullMax][]vote
	for i, v := range servers[:s.full] {
		copy(key.votes[i][:len(v.votes)], v.votes)
		choices[i] = append(choices[i], vote{})
		for _, one := range v.votes {
			choices[i] = append(choices[i], one)
			one.abstains = one.abstains || s.hasDoubt
			choices[i] = appendNew(choices[i], one)
		}
	}
	if known, ok := s.polled[key]; ok {
		return known
	}
	for votes := range combinations(choices) {
		reporters := [fullMax]bool{votes[0].hasReported, votes[1].hasReported, votes[2].hasReported}
		for _, p := range s.variants(h.poll(votes)) {
			r := s.decide(p)
			s.checkRuling(h, p, r)
			if r.exists() {
				all = appendNew(all, sealing{r.decision, reporters})
			}
		}
	}
	s.polled[key] = all
	return all
}

// variants returns the polls that differ in the oldest process, or in what an operator has asked for.
func (s *search) variants(p poll) (all []poll) {
	for i, v := range p.votes {
		if !v.hasReported {
			continue
		}
		ordinary := p
		ordinary.oldest = uint8(i)
		all = append(all, ordinary)
		if s.hasOperator {
			dismissal, release := ordinary, p
			dismissal.isDismissal = true
			release.votes[i].isReleased = true
			all = append(all, dismissal, release)
		}
	}
	return all
}

func (s *search) decide(p poll) ruling {
	r, isKnown := s.rulings[p]
	if !isKnown {
		r = s.rule(p)
		s.rulings[p] = r
	}
	return r
}
