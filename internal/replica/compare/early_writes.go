package compare

import (
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// EarlyVerdict is what a check shows about a replica's writes to a table that is not active yet
// (design/tables.md#early-writes).
type EarlyVerdict uint8

// The values of EarlyVerdict.
const (
	EarlyHarmless EarlyVerdict = iota // the replica has had no such write, or no server has completed that command
	EarlyUnproven                     // the previous program may have completed the command, and the check cannot tell
	EarlyDiffers                      // another replica has another state
)

// JudgeEarlyWrites returns the verdict for the replica whose report is the first argument.
func JudgeEarlyWrites(own *wire.CheckReport, reports []wire.CheckReport) EarlyVerdict {
	anyPeer := func(matches func(peer *wire.CheckReport) bool) bool {
		return slices.ContainsFunc(reports, func(peer wire.CheckReport) bool { return matches(&peer) })
	}
	switch {
	case own.EarlyWrite == 0, !own.EarlyTimer && isConfirmed(own, reports, allEntries):
		return EarlyHarmless
	case isConfirmed(own, reports, allEntries):
		return EarlyUnproven // No caller has learned that the timer's write is missing.
	case anyPeer(func(peer *wire.CheckReport) bool { return differentState(own, peer) }):
		return EarlyDiffers
	case anyPeer(func(peer *wire.CheckReport) bool { return own.Hashed && peer.Hashed && !SameState(own, peer) }):
		return EarlyUnproven // The two builds may only hash differently.
	case own.EarlyTimer, own.EarlyDoubt != 0 && !isConfirmed(own, reports, own.EarlyDoubt):
		return EarlyUnproven
	}
	return EarlyHarmless
}

const allEntries = ^raft.Index(0)

// isConfirmed reports whether a peer has the same state, and has refused no write up to the entry last. Two replicas that
// have both refused a write agree on the wrong state, so they prove nothing.
func isConfirmed(own *wire.CheckReport, reports []wire.CheckReport, last raft.Index) bool {
	return slices.ContainsFunc(reports, func(peer wire.CheckReport) bool {
		hasRefused := peer.EarlyWrite != 0 && peer.EarlyWrite <= last
		return !hasRefused && SameState(own, &peer)
	})
}

// LacksWritesOf reports whether source has refused early writes that target has completed, so that the state of source
// must not replace that of target.
func LacksWritesOf(source, target *wire.CheckReport, reports []wire.CheckReport) bool {
	if source.EarlyWrite == 0 || SameState(source, target) || isConfirmed(source, reports, allEntries) {
		return false
	}
	// EarlyWrite is only as exact as a batch. So if the target refuses such writes too, the other write must lie in the
	// snapshot from which the target has started. Its first mark is at that snapshot.
	isInSnapshot := len(target.Marks) == 0 || source.EarlyWrite <= target.Marks[0].Index
	return target.EarlyWrite == 0 || source.EarlyWrite < target.EarlyWrite && isInSnapshot
}

// HasRefusedWrites reports whether two replicas differ because one has refused early writes. The majority may then be wrong.
func (f *Findings) HasRefusedWrites() bool {
	return slices.ContainsFunc(f.Pairs, func(p wire.CheckPair) bool { return p.RefusedWrites })
}

// RefusedWritesAdvice takes the place of the advice to replace a state.
const RefusedWritesAdvice = "a new program has refused writes to a table that is not active yet, so the majority may be wrong: " +
	"keep every state, and start the previous program on every server"

// HasDismissedTimers reports whether an operator has accepted the early writes of a build's timers on any replica.
func HasDismissedTimers(build uint64, reports []wire.CheckReport) bool {
	return slices.ContainsFunc(reports, func(report wire.CheckReport) bool { return report.Build == build && report.EarlyTimersDismissed })
}

// Unchecked returns the members that have yet to report their state in a check. A member that can never hash its state
// does not count, because waiting for it would not help.
func Unchecked(check *wire.CheckRequest, m raft.Membership) []raft.Member {
	return slices.DeleteFunc(slices.Clone(m.Members()), func(member raft.Member) bool {
		report := ReportOf(check.Reports, ReplicaOf(member))
		if !check.Hash || report == nil {
			return false
		}
		return !report.Retry && !report.HashDeferred
	})
}
