// Package seal decides which state of a group is right (design/upgrades.md#seals). Facts and reports go in, and permits come out. It does
// no I/O, and reads no clock.
//
// The log names one trusted build. What that build computes from a right state is right, and so is a state that equals a seal.
package seal

import (
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Verdict is the result of comparing a state with the right one. A higher value is worse.
type Verdict uint8

// The values of Verdict.
const (
	Equal     Verdict = iota // as far as the two builds can be compared
	Unclear                  // a correct program could cause the difference
	Different                // no correct program explains it
)

// Compare compares a replica's hashes with those of the right state.
func Compare(own, right *wire.CheckHash) Verdict {
	// The plain hash leaves out what a correct release may hash differently. Only a layer has one.
	areBothPlain, isAllPlain := own.Plain != 0 && right.Plain != 0, own.Plain != 0 && own.Plain == own.State
	areBothDeclared := own.Declared && right.Declared
	switch {
	case areBothPlain && own.Refusals != right.Refusals:
		return Different
	case own.State == right.State:
		return Equal
	case own.Build == right.Build && own.Plain != 0:
		return Different
	case own.Build == right.Build:
		return Unclear
	case areBothDeclared && areBothPlain && own.Plain == right.Plain:
		return Equal
	case areBothDeclared && areBothPlain:
		return Different
	case !areBothDeclared && !fieldsDiffer(own.Fields, right.Fields): // One of the builds lacks a part of the active schema.
		return Equal
	case isAllPlain:
		return Different
	}
	return Unclear
}

func fieldsDiffer(a, b map[string]uint64) bool {
	for name, hash := range a {
		if other, ok := b[name]; ok && other != hash {
			return true
		}
	}
	return false
}

// A Replica is what one process knows about its own state. Nothing of it is stored.
type Replica struct {
	Build   uint64
	Trusted uint64  // the build that the log trusts for the next entry; zero trusts every build
	Verdict Verdict // the worst of the seals since the state was restored, or since an operator has chosen it

	Changed raft.Index // the last entry that has run the application's code
	Sure    raft.Index // the state was right after this entry
	Proven  raft.Index // the same, whichever build the log trusts: the restored snapshot, or the check of an equal seal

	trustedSince     raft.Index
	hasSkippedForced bool
}

// Restored follows every restore. Only right states get into snapshots.
func Restored(build, trusted uint64, index raft.Index) Replica {
	return Replica{Build: build, Trusted: trusted, Sure: index, Proven: index, trustedSince: index}
}

// IsTrusted reports whether the replica's build defines the next entry.
func (r *Replica) IsTrusted() bool { return r.Trusted == 0 || r.Trusted == r.Build }

// IsSure reports whether the present state is known to be right.
func (r *Replica) IsSure() bool { return r.Verdict == Equal && r.Sure >= r.Changed }

// SureAt returns the last entry after which the state was right, for a replica that has executed the entries up to applied.
func (r *Replica) SureAt(applied raft.Index) raft.Index {
	if r.IsSure() {
		return applied
	}
	return r.Sure
}

// Execute precedes each entry that runs the application's code: a command, a timer, a migration or a rollback.
func (r *Replica) Execute(entry raft.Index) {
	if r.IsSure() {
		// Otherwise the newest process would seem surer than its peers, because its snapshot includes more no-op entries.
		r.Sure = entry - 1
		if r.IsTrusted() {
			r.Sure = entry
		}
	}
	r.Changed = entry
}

// MoveTrust follows an entry that names the trusted build.
func (r *Replica) MoveTrust(entry raft.Index, build uint64) {
	if r.Trusted != build {
		r.Trusted, r.trustedSince = build, entry
	}
}

// Pass follows the entry of a seal that the replica has compared, also in a replay.
func (r *Replica) Pass(entry raft.Index, s *wire.Seal, v Verdict) {
	if s.Forced || r.hasSkippedForced {
		r.Verdict, r.hasSkippedForced = Equal, false
	}
	r.Verdict = max(r.Verdict, v)
	if check := s.Hash.Index; r.Verdict == Equal {
		r.Proven, r.Sure = max(r.Proven, check), max(r.Sure, check)
		// The entries between a check and its seal belong to the build that was trusted then.
		if r.IsTrusted() && r.trustedSince <= check {
			r.Sure = max(r.Sure, r.Changed)
		}
	}
	r.MoveTrust(entry, s.Hash.Build)
}

// Skip follows the entry of a seal that the replica has not compared, because a later one follows or its snapshot includes the check.
// A replica that skips a seal for another reason must abstain until it has passed one: it may have a state that the seal refutes.
func (r *Replica) Skip(entry raft.Index, s *wire.Seal) {
	// A state that was proven at the check, or later, is the sealed one. It may be the only evidence for the answers after it.
	if s.Overrules && s.Hash.Index > r.Proven {
		r.Sure = r.Proven
	}
	r.hasSkippedForced = r.hasSkippedForced || s.Forced
	r.MoveTrust(entry, s.Hash.Build)
}

// MayPublish reports whether the state after index may replace the log, enter a backup, or go to another server.
//
// awaitsSeal means that one of two checks is open: the replica has executed neither its seal, nor a later check, nor an entry of
// a later term. The seal may exist although the own log lacks it.
//
//   - The last check up to index. A restore of the snapshot could not compare that seal, and would be sure of an overruled state.
//   - The last check that the log had at the start. An earlier process may have decided it, and then the snapshot would replace
//     the only one that leads to the sealed state.
func (r *Replica) MayPublish(index raft.Index, awaitsSeal bool) bool {
	return r.Verdict == Equal && (r.IsSure() || r.Sure >= index) && !awaitsSeal
}
