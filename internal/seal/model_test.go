package seal

import (
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// This file has the model of the search: a committed log, and the processes that execute it as internal/apply does.

type build uint8

const (
	old     build = iota + 1 // trusted at first
	faulty                   // computes another state for a changed command
	rebuilt                  // computes what old does
)

func (b build) String() string { return [...]string{"none", "old", "faulty", "rebuilt"}[b] }

// A state has two bits for each command. So a difference never heals, and a state includes all earlier ones.
type state uint16

const (
	changedBits state = 0x5555 // the faulty build has changed the command
	damagedBits state = 0xaaaa // the replica was damaged while it executed the command
)

func (s state) hash(index raft.Index, b build) wire.CheckHash {
	hash := uint64(s) + 1 // Zero means that there is no hash.
	return wire.CheckHash{Index: index, Build: uint64(b), Declared: true, State: hash, Plain: hash}
}

// A decision is a wire.Seal that can be a key. The zero value means no seal.
type decision struct {
	state             state
	build             build
	check, confirmed  uint8
	overrules, forced bool
}

func (d decision) exists() bool { return d.build != 0 }

func (d decision) seal() *wire.Seal {
	return &wire.Seal{
		Hash: d.state.hash(raft.Index(d.check), d.build), Confirmed: raft.Index(d.confirmed), Overrules: d.overrules, Forced: d.forced,
	}
}

type entryKind uint8

const (
	plainCommand entryKind = iota + 1
	changedCommand
	checkEntry
	sealEntry
)

type entry struct {
	kind entryKind
	seal decision
}

// A history is a committed log. Equal logs share one history, so pointers can be compared.
type history struct {
	entry               // the last one
	prefixes []*history // by their last index, including this one
	longer   map[entry]*history

	last, lastCheck  uint8
	lastSeal         decision
	commands, checks int
	seals            int
	trusted          build
	displaced        build // the search has no activation, which would only forget it earlier
	isTrustMoving    bool  // the last seal has moved the trust, and commands of the former build follow its check
	right            state // the last seal, and then what the trusted build of each command computes
	hasChanged       bool  // otherwise all builds are correct releases
}

func emptyHistory() *history {
	h := &history{trusted: old, longer: map[entry]*history{}}
	h.prefixes = []*history{h}
	return h
}

func (h *history) with(e entry) *history {
	if known := h.longer[e]; known != nil {
		return known
	}
	next := *h
	next.entry, next.longer = e, map[entry]*history{}
	next.prefixes = append(slices.Clip(h.prefixes), &next)
	next.last++
	switch e.kind {
	case plainCommand, changedCommand:
		next.commands++
		next.hasChanged = h.hasChanged || e.kind == changedCommand
		next.right |= next.effect(h.trusted)
	case checkEntry:
		next.checks++
		next.lastCheck = next.last
	case sealEntry:
		next.seals++
		next.isTrustMoving = e.seal.build != h.trusted && h.commands > h.prefixes[e.seal.check].commands
		trust := TrustAfter(wire.Trust{Build: uint64(h.trusted), Displaced: uint64(h.displaced)}, e.seal.seal())
		next.lastSeal, next.trusted, next.displaced = e.seal, build(trust.Build), build(trust.Displaced)
		next.right = e.seal.state | h.right&^h.upTo(e.seal.check)
	}
	h.longer[e] = &next
	return &next
}

// sealedBy appends the seal, if there is one.
func (h *history) sealedBy(d decision) *history {
	if !d.exists() {
		return h
	}
	return h.with(entry{sealEntry, d})
}

// upTo returns the bits of the commands up to an entry.
func (h *history) upTo(index uint8) state { return 1<<(2*h.prefixes[index].commands) - 1 }

// ownBits returns the bits of the last entry, which are zero unless it is a command.
func (h *history) ownBits() state { return h.upTo(h.last) &^ h.upTo(h.last-1) }

// effect returns what the last entry adds to the state of a build.
func (h *history) effect(b build) state {
	if h.kind == changedCommand && b == faulty {
		return h.ownBits() & changedBits
	}
	return 0
}

// isSettled reports whether a check has got its seal, or can no longer get one. Zero is no check.
func (h *history) isSettled(check uint8) bool {
	return check == 0 || h.lastCheck > check || h.lastSeal.check == check
}

// isDamaged reports whether a state has damage that no seal has made right.
func (h *history) isDamaged(s state) bool { return s&damagedBits&^h.upTo(h.lastSeal.check) != 0 }

func (h *history) String() string {
	var names []string
	for _, p := range h.prefixes[1:] {
		name := [...]string{"", "command", "changed command", "check", "seal"}[p.kind]
		if p.kind == sealEntry {
			name += p.seal.String()
		}
		names = append(names, fmt.Sprint(p.last, " ", name))
	}
	return strings.Join(names, ", ")
}

func (d decision) String() string {
	return fmt.Sprintf("{state %b of %v, overrules %t, forced %t}", d.state, d.build, d.overrules, d.forced)
}

// A disk is what a server keeps across a restart.
type disk struct {
	snapshot uint8
	saved    state
	reported uint8 // the last sealed check that it has reported. Its log need not have any later entry
	isFrail  bool  // its processes may be damaged
}

// A process is one run of a program on a server.
type process struct {
	Replica
	disk      disk
	skips     uint8 // a bit for each seal of the log that it does not compare
	isDamaged bool

	applied        uint8
	state, atCheck state
}

func (d disk) start(h *history, b build) process {
	trusted := h.prefixes[d.snapshot].trusted
	replica := Restored(uint64(b), uint64(trusted), raft.Index(d.snapshot))
	return process{Replica: replica, disk: d, applied: d.snapshot, state: d.saved}
}

func (p *process) build() build    { return build(p.Build) }
func (p *process) isStopped() bool { return p.Verdict != Equal }

func (p *process) runTo(h *history, last uint8) {
	for p.applied < last {
		p.applied++
		p.execute(h.prefixes[p.applied])
	}
}

// execute executes the last entry of h.
func (p *process) execute(h *history) {
	index := raft.Index(h.last)
	switch h.kind {
	case plainCommand, changedCommand:
		p.Execute(index)
		p.state |= h.effect(p.build())
		if p.isDamaged {
			p.state |= h.ownBits() & damagedBits
		}
	case checkEntry:
		p.atCheck = p.state
	case sealEntry:
		s := h.seal.seal()
		hasHash := h.seal.check > p.disk.snapshot && p.skips>>(h.seals-1)&1 == 0
		if !hasHash {
			p.Skip(index, s)
			return
		}
		own := p.atCheck.hash(s.Hash.Index, p.build())
		p.Pass(index, s, Compare(&own, &s.Hash))
	}
}

// publish returns the disk with a snapshot that the process has taken at index, if it may point to it now.
func (p *process) publish(h *history, index uint8) (_ disk, ok bool) {
	check := max(h.prefixes[index].lastCheck, p.disk.reported)
	awaitsSeal := !h.prefixes[p.applied].isSettled(check)
	d := p.disk
	d.snapshot, d.saved = index, p.state&h.upTo(index)
	return d, p.MayPublish(raft.Index(index), awaitsSeal)
}

// A vote is a member's part in a check. The zero value is a member that is down, or for which the leader no longer waits.
type vote struct {
	state                state
	build                build
	sure                 uint8
	hasReported          bool // otherwise the leader awaits a member with a build
	abstains, isReleased bool
}

// vote reports the check that the process has just executed.
func (p *process) vote() vote {
	sure := uint8(p.SureAt(raft.Index(p.applied)))
	return vote{state: p.state, build: p.build(), sure: sure, hasReported: true, abstains: p.isStopped()}
}

func (v vote) counts() bool { return v.hasReported && !v.abstains }

func (v vote) String() string {
	if !v.hasReported {
		return "{no report}"
	}
	return fmt.Sprintf("{state %b of %v, sure %d, abstains %t, released %t}", v.state, v.build, v.sure, v.abstains, v.isReleased)
}

const fullMax = 3

// A poll is all that a leader knows about a check.
type poll struct {
	votes       [fullMax]vote
	check       uint8
	trusted     build
	displaced   build
	oldest      uint8 // the server whose process has run longest. The next ones follow in a circle
	isDismissal bool
}

func (h *history) poll(votes [fullMax]vote) poll {
	return poll{votes: votes, check: h.lastCheck, trusted: h.trusted, displaced: h.displaced}
}

// A ruling is what the package makes of a poll.
type ruling struct {
	decision
	isUnanimous bool
}

// A group counts the voters. Its witnesses are always in reach, so that the fewest full voters make a quorum.
type group struct{ full, witnesses int }

func (g group) reporters(p poll) int {
	return count(p.votes[:], func(v vote) bool { return v.hasReported })
}

func (g group) hasQuorum(p poll) bool { return 2*(g.reporters(p)+g.witnesses) > g.full+g.witnesses }

func (g group) rule(p poll) ruling {
	c := Check{
		Index: raft.Index(p.check), Trusted: uint64(p.trusted), Displaced: uint64(p.displaced),
		Reports:   make([]wire.CheckReport, g.witnesses, g.witnesses+g.full),
		HasQuorum: g.hasQuorum(p), IsComplete: g.reporters(p) == g.full, IsDismissal: p.isDismissal,
	}
	var awaited []uint64
	for i, v := range p.votes {
		hash := v.state.hash(c.Index, v.build)
		if v.hasReported {
			c.Reports = append(c.Reports, wire.CheckReport{
				Build: hash.Build, Hashed: true, Declared: true, StateHash: hash.State, PlainHash: hash.Plain, Sure: raft.Index(v.sure),
				Abstains: v.abstains, Released: v.isReleased, RunNanos: int64(g.full - (i+g.full-int(p.oldest))%g.full),
			})
		} else if v.build != 0 {
			awaited = append(awaited, hash.Build)
		}
	}
	s := c.Decide(awaited)
	if s == nil {
		return ruling{}
	}
	d := decision{state(s.Hash.State - 1), build(s.Hash.Build), uint8(s.Hash.Index), uint8(s.Confirmed), s.Overrules, s.Forced}
	return ruling{d, c.IsUnanimous(s)}
}
