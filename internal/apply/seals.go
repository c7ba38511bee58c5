package apply

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/seal"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// The Applier compares its state with the seals (design/upgrades.md#seals). Its caller chooses the checks that are worth a hash: it ends a
// batch there, and calls Observe.

// Standing is what the seals have shown about the state.
type Standing struct {
	seal.Replica
	Sealed raft.Index // the check of the last executed seal, or the index of the restored state
	Open   raft.Index // the last executed check, if it may still get a seal
	Trust  wire.Trust
	Passed *PassedSeal // the last seal that was compared since the state was restored, or nil
}

// PassedSeal is one comparison with a seal.
type PassedSeal struct {
	Seal    *wire.Seal
	Own     wire.CheckHash
	Verdict seal.Verdict
	// WasSure is true if the replica took its state at the check for right. First is the first entry that may have caused a difference.
	WasSure bool
	First   raft.Index
}

// SealOptions says how an Applier treats the seals.
type SealOptions struct {
	Build      uint64 // zero compares no seal
	Trusted    uint64 // the trusted build below wire.LevelSeals
	IsAccepted bool   // see Accept
}

type sealState struct {
	SealOptions
	standing  Standing
	checkTerm raft.Term    // the term of standing.Open
	observed  *Observation // the state there, or nil unless the caller has hashed it

	isUnsure, differs atomic.Bool // see Hold
}

// UseSeals must precede Start.
func (a *Applier) UseSeals(o SealOptions) {
	a.seals.SealOptions = o
	a.restoreTrust(wire.Trust{}, 0)
}

// Standing returns what the seals have shown so far.
func (a *Applier) Standing() Standing {
	if a.term > a.seals.checkTerm { // Only the leader of a check seals it.
		a.seals.standing.Open = 0
	}
	return a.seals.standing
}

// restoreTrust follows a replacement of the state by that after index. The rules must be those of the new state.
func (a *Applier) restoreTrust(trust wire.Trust, index raft.Index) {
	s := &a.seals
	trusted := trust.Build
	if s.Build == 0 {
		trusted = 0
	} else if a.level() < wire.LevelSeals {
		trusted = s.Trusted
	}
	s.observed = nil
	s.standing = Standing{Replica: seal.Restored(s.Build, trusted, index), Sealed: index, Trust: trust}
	s.publish()
}

func (s *sealState) publish() {
	if isUnsure := !s.standing.IsSure(); s.isUnsure.Load() != isUnsure { // Concurrent queries read the same memory.
		s.isUnsure.Store(isUnsure)
	}
}

// noteChange must precede the application's code for an entry, so that no query sees a state that only seems sure.
func (s *sealState) noteChange(i raft.Index) {
	s.standing.Execute(i)
	s.publish()
}

// FirstTrust returns what the upgrade entry that begins wire.LevelSeals has in place of an initial state.
func FirstTrust(build uint64) []byte { return binary.BigEndian.AppendUint64(nil, build) }

func (a *Applier) beginTrust(i raft.Index, firstTrust []byte) {
	s := &a.seals
	if len(firstTrust) == len(FirstTrust(0)) && a.durable == nil {
		s.standing.Trust.Build = binary.BigEndian.Uint64(firstTrust)
	}
	if s.Build != 0 {
		s.standing.MoveTrust(i, s.standing.Trust.Build)
	}
}

// noteResult adds a refusal to the running hash. It reads only the result, so that a wrapper around a layer has the same hash.
func (a *Applier) noteResult(i raft.Index, result []byte) {
	if beginsWithReason(result) && a.level() >= wire.LevelSeals {
		a.seals.standing.Trust.Refusals += mix(uint64(i) * goldenRatio)
	}
}

// applyNoOp executes a check or a seal, and ignores any other body.
func (a *Applier) applyNoOp(b raft.Block, i raft.Index, body []byte) error {
	isCheck, found, err := wire.DecodeNoOp(body)
	switch {
	case err != nil:
		return fmt.Errorf("entry %d: %w", i, err)
	case isCheck:
		a.seals.standing.Open, a.seals.checkTerm = i, b.Term()
	case found != nil && a.durable == nil:
		a.seals.execute(i, found)
	}
	return nil
}

func (s *sealState) execute(i raft.Index, found *wire.Seal) {
	s.standing.Open = 0
	s.standing.Trust, s.standing.Sealed = seal.TrustAfter(s.standing.Trust, found), max(s.standing.Sealed, found.Hash.Index)
	switch {
	case s.Build == 0:
	case s.observed != nil && s.observed.Index == found.Hash.Index:
		s.pass(i, found, s.observed.CheckHash(s.Build), s.observed.Sure)
	default:
		s.standing.Skip(i, found)
		s.publish()
	}
}

// pass compares a seal with the own hashes at its check. sure is Observation.Sure there.
func (s *sealState) pass(i raft.Index, found *wire.Seal, own wire.CheckHash, sure raft.Index) {
	p := &PassedSeal{Seal: found, Own: own, Verdict: seal.Compare(&own, &found.Hash), WasSure: sure >= own.Index, First: sure + 1}
	if p.WasSure {
		p.First = min(s.standing.Proven+1, own.Index)
	}
	if p.Verdict == seal.Unclear && s.IsAccepted {
		p.Verdict = seal.Equal
	}
	if p.Verdict == seal.Different {
		s.differs.Store(true)
	}
	// Only a majority of its own build quarantines a machine without a plain hash.
	if isLeftToMajority := p.Verdict == seal.Unclear && p.WasSure && own.Build == found.Hash.Build; isLeftToMajority {
		s.standing.MoveTrust(i, found.Hash.Build)
	} else {
		s.standing.Pass(i, found, p.Verdict)
	}
	s.standing.Passed = p
	s.publish()
}

// PassLocalSeal compares a seal that is not in the log with the own hashes at its check. It does nothing from wire.LevelSeals on.
func (a *Applier) PassLocalSeal(found *wire.Seal, own wire.CheckHash, sure raft.Index) {
	s := &a.seals
	if a.level() < wire.LevelSeals && own.Index >= s.standing.Sealed {
		s.Trusted = found.Hash.Build
		s.standing.MoveTrust(own.Index, s.Trusted)
		s.pass(own.Index, found, own, sure)
	}
}

// Accept makes unclear differences count as none, also later ones. Below wire.LevelSeals, it ends any difference.
func (a *Applier) Accept() {
	s := &a.seals
	s.IsAccepted = true
	if s.standing.Verdict == seal.Unclear || a.level() < wire.LevelSeals {
		s.standing.Verdict = seal.Equal
	}
	s.publish()
}

// A Mark is a check or a seal in a log.
type Mark struct {
	Index raft.Index
	Seal  *wire.Seal // nil for a check
}

// MarkOf returns the mark in a block. It ignores a malformed seal, at which the execution stops.
func MarkOf(b raft.Block) (_ Mark, ok bool) {
	if b.Kind() != raft.KindNoOp {
		return Mark{}, false
	}
	for body := range b.Entries() {
		if isCheck, found, err := wire.DecodeNoOp(body); err == nil && (isCheck || found != nil) {
			return Mark{b.First(), found}, true
		}
	}
	return Mark{}, false
}

// LastMarks returns the marks among the entries in the range [from, to), at least from the check of the last seal up to commit.
// It reads the log backwards, in growing parts.
func LastMarks(log persistentlog.PersistentLog, group raft.GroupID, from, to, commit raft.Index) (marks []Mark, _ error) {
	isFinal := func(m Mark) bool { return m.Seal != nil && m.Index <= commit }
	for count := raft.Index(64); to > from; count *= 2 {
		begin := to - min(count, to-from)
		part, err := marksBetween(log, group, begin, to)
		if err != nil {
			return nil, err
		}
		marks, to = append(part, marks...), begin
		if k := slices.IndexFunc(marks, isFinal); k >= 0 {
			if k == 0 {
				marks = slices.Insert(marks, 0, Mark{Index: marks[0].Seal.Hash.Index})
			}
			break
		}
	}
	return marks, nil
}

func marksBetween(log persistentlog.PersistentLog, group raft.GroupID, from, to raft.Index) (marks []Mark, _ error) {
	for from < to {
		blocks, err := log.Blocks(group, from, to, LogReadBytes)
		if err != nil {
			return nil, fmt.Errorf("cannot read entries from %d: %w", from, err)
		}
		for _, b := range blocks {
			if m, ok := MarkOf(b); ok {
				marks = append(marks, m)
			}
			from = b.Next()
		}
	}
	return marks, nil
}
