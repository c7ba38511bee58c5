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
	// Two replicas that have both refused a write agree on the wrong state, so only a peer that has not is a proof.
	confirmsUpTo := func(last raft.Index) func(*wire.CheckReport) bool {
		return func(peer *wire.CheckReport) bool {
			hasRefused := peer.EarlyWrite != 0 && peer.EarlyWrite <= last
			return !hasRefused && SameState(own, peer)
		}
	}
	switch {
	case own.EarlyWrite == 0, anyPeer(confirmsUpTo(^raft.Index(0))):
		return EarlyHarmless
	case anyPeer(func(peer *wire.CheckReport) bool { return differentState(own, peer) }):
		return EarlyDiffers
	case anyPeer(func(peer *wire.CheckReport) bool { return own.Hashed && peer.Hashed && !SameState(own, peer) }):
		return EarlyUnproven // The two builds may only hash differently.
	case own.EarlyDoubt != 0 && !anyPeer(confirmsUpTo(own.EarlyDoubt)):
		return EarlyUnproven
	}
	return EarlyHarmless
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
