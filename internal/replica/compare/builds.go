package compare

import (
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// hashOf returns the hashes of a report, in the form in which a replica stores its own. A hash that has failed is not
// declared, so it proves nothing.
func hashOf(r *wire.CheckReport) wire.CheckHash {
	return wire.CheckHash{Build: r.Build, Declared: r.Declared && r.Hashed, State: r.StateHash, Plain: r.PlainHash, Fields: r.Fields}
}

// Proves reports whether two builds have states that no correct release explains (design/faulty-releases.md#proof). The first
// hash is that of the later build.
func Proves(own, earlier wire.CheckHash) bool {
	if own.Plain == 0 || own.State == earlier.State || !earlier.Declared {
		return false
	}
	if own.Declared && earlier.Plain != 0 {
		return own.Plain != earlier.Plain
	}
	isAllPlain := own.Plain == own.State
	return isAllPlain && (own.Declared || FieldsDiffer(own.Fields, earlier.Fields))
}

// DifferOnlyInEncodedValues reports whether two builds have the same state, except for the hashes of values that encode
// themselves. Renaming a private field of such a type changes those.
func DifferOnlyInEncodedValues(a, b wire.CheckHash) bool {
	areComparable := a.Build != b.Build && a.Declared && b.Declared && a.Plain != 0
	return areComparable && a.Plain == b.Plain && a.State != b.State
}

// FieldsDiffer reports whether a field that both programs have hashed has different values.
func FieldsDiffer(a, b map[string]uint64) bool {
	for name, hash := range a {
		if other, ok := b[name]; ok && other != hash {
			return true
		}
	}
	return false
}

// AgreeAcrossBuilds reports whether two replicas have the same state, as far as their builds let a check tell.
func AgreeAcrossBuilds(a, b *wire.CheckReport) bool {
	return SameState(a, b) || DifferOnlyInEncodedValues(hashOf(a), hashOf(b))
}

// BuildVerdict is what a check shows about a replica and the peers that run its predecessor.
type BuildVerdict struct {
	HasPeer     bool // such a peer has reported
	Agrees      bool // one of them has the replica's state
	OnlyEncoded bool // the agreement leaves out the values that encode themselves
	// Differs means that all of them have one other state: a build whose replicas diverge from each other proves nothing.
	Differs bool
	Proven  bool // no correct release explains that difference
}

// WithPredecessor compares a replica with the peers that run the build which it has replaced.
func WithPredecessor(own *wire.CheckReport, reports []wire.CheckReport) (v BuildVerdict) {
	others, isProven := make(map[uint64]bool), true
	for i := range reports {
		other := &reports[i]
		hasReplacedOwnBuild := other.Predecessor == own.Build // Then this replica is the one that has gone back.
		if other.Build != own.Predecessor || other.Quarantined || other.Rejected != 0 || hasReplacedOwnBuild {
			continue
		}
		v.HasPeer = true
		switch proves := Proves(hashOf(own), hashOf(other)); {
		case AgreeAcrossBuilds(own, other):
			return BuildVerdict{HasPeer: true, Agrees: true, OnlyEncoded: !SameState(own, other)}
		case proves || differentState(own, other):
			others[other.StateHash], isProven = true, isProven && proves
		}
	}
	v.Differs = len(others) == 1 && !own.Quarantined
	v.Proven = v.Differs && isProven
	return v
}

// RejectedBy returns a peer that has stopped because the build of own differs from its predecessor, or nil. It prefers the
// latest heir.
func RejectedBy(own *wire.CheckReport, reports []wire.CheckReport) (peer *wire.CheckReport) {
	for i := range reports {
		other := &reports[i]
		hasRejected := other.Replica != own.Replica && other.Rejected == own.Build
		if hasRejected && (peer == nil || inherited(other) > inherited(peer)) {
			peer = other
		}
	}
	return peer
}

func inherited(r *wire.CheckReport) raft.Index {
	if !r.IsHeir {
		return 0
	}
	return r.Confirmed
}

// hasSameRelease reports whether a peer serves with the build of own, has replaced the same build, and has reported its hash.
func hasSameRelease(own, peer *wire.CheckReport) bool {
	isServing := peer.Rejected == 0 && !peer.Quarantined
	hasSameBuilds := peer.Build == own.Build && peer.Predecessor == own.Predecessor
	return isServing && hasSameBuilds && peer.Hashed
}

// InheritedWith returns the last entry up to which the replicas with the state of own have the predecessor's results. It returns 0 if
// none of them is an heir.
func InheritedWith(own *wire.CheckReport, reports []wire.CheckReport) (index raft.Index) {
	hasHeir := false
	for i := range reports {
		if peer := &reports[i]; hasSameRelease(own, peer) && SameState(own, peer) {
			index, hasHeir = max(index, peer.Confirmed), hasHeir || peer.IsHeir
		}
	}
	if !hasHeir {
		return 0
	}
	return index
}

// DiffersFromHeir looks for an heir whose state differs from that of the replicas that have executed its inherited entries with the
// new build. It returns a server of the side that own is not on, or 0, and whether own has executed those entries.
func DiffersFromHeir(own *wire.CheckReport, reports []wire.CheckReport) (peer raft.ServerID, hasExecuted bool) {
	for i := range reports {
		heir := &reports[i]
		if !heir.IsHeir || !hasSameRelease(own, heir) {
			continue
		}
		if peer := otherSideAt(heir.Confirmed, own, reports); peer != 0 {
			return peer, own.Confirmed < heir.Confirmed
		}
	}
	return 0, false
}

// otherSideAt divides the replicas by whether they have the predecessor's results up to an entry. If each side has one state and the
// two are proven to differ, it returns a server of the side that own is not on. Otherwise it returns 0: a build whose replicas diverge
// from each other proves nothing.
func otherSideAt(index raft.Index, own *wire.CheckReport, reports []wire.CheckReport) raft.ServerID {
	var ownSide, otherSide *wire.CheckReport
	for i := range reports {
		peer, side := &reports[i], &otherSide
		if (peer.Confirmed < index) == (own.Confirmed < index) {
			side = &ownSide
		}
		switch {
		case !hasSameRelease(own, peer):
		case *side == nil:
			*side = peer
		case !SameState(*side, peer):
			return 0
		}
	}
	if !hasSameRelease(own, own) || otherSide == nil || !Proves(hashOf(own), hashOf(otherSide)) {
		return 0
	}
	return otherSide.Replica.Server
}

// IsConfirmed reports whether a peer that serves has the state of own. A peer with the build faulty may only be about to stop.
func IsConfirmed(own *wire.CheckReport, reports []wire.CheckReport, faulty uint64) bool {
	return slices.ContainsFunc(reports, func(peer wire.CheckReport) bool {
		isSound := peer.Rejected == 0 && !peer.Quarantined && peer.Build != faulty
		return peer.Replica != own.Replica && isSound && AgreeAcrossBuilds(own, &peer)
	})
}

// IsDisputed reports whether no peer confirms a state, and a build that is not known to be newer or faulty has another.
func IsDisputed(own *wire.CheckReport, reports []wire.CheckReport) bool {
	return !IsConfirmed(own, reports, 0) && slices.ContainsFunc(reports, func(peer wire.CheckReport) bool {
		return IsRival(own, &peer) && Proves(hashOf(own), hashOf(&peer))
	})
}

// IsRival reports whether a peer runs another build that may be right where the two differ.
func IsRival(own, peer *wire.CheckReport) bool {
	return peer.Build != own.Build && peer.Predecessor != own.Build && peer.Rejected == 0
}

// HasDifferenceBefore reports whether replicas of one build have different states, or a restore has changed this one's. A difference
// that has begun within the given build does not count: its replicas may have inherited different entries from the predecessor.
func (f *Findings) HasDifferenceBefore(build uint64) bool {
	differs := func(p wire.CheckPair) bool { return p.State.Through != 0 && !p.AcrossBuilds && p.BeganIn != build }
	return f.Restore != 0 || f.Quarantine != 0 || slices.ContainsFunc(f.Pairs, differs)
}

// JudgeSplit reports whether a check proves that no majority of the voters has one state (design/faulty-releases.md#splits), and
// whether it decides that at all.
func JudgeSplit(reports []wire.CheckReport, m raft.Membership) (isSplit, isDecided bool) {
	for i := range reports {
		one := &reports[i]
		agrees := func(r *wire.CheckReport) bool {
			return SameState(one, r) || one.PlainHash != 0 && one.PlainHash == r.PlainHash
		}
		if IsMajority(m, reports, agrees) {
			return false, true
		}
	}
	builds := make(map[uint64]bool)
	for _, voter := range slices.Concat(m.Voters, m.Outgoing) {
		report := ReportOf(reports, ReplicaOf(voter))
		if report == nil || report.PlainHash == 0 || report.Rejected != 0 {
			return false, false
		}
		builds[report.Build] = true
	}
	isSplit = len(builds) == 1
	return isSplit, isSplit
}
