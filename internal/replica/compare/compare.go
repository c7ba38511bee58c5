// Package compare draws conclusions from the reports of a state check (design/upgrades.md#state-checks). It does no I/O.
//
// Every replica receives all reports of a check, and compares them itself. It keeps its findings for each pair of
// replicas, so a difference ends only when the same two replicas agree.
package compare

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/internal/seal"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Findings is what a replica knows from the checks. It survives restarts.
type Findings struct{ wire.CheckRecord }

// pair returns the element of f.Pairs for two different replicas, and creates it if necessary.
func (f *Findings) pair(a, b wire.CheckReplica) *wire.CheckPair {
	if a.Compare(b) > 0 {
		a, b = b, a
	}
	k := slices.IndexFunc(f.Pairs, func(p wire.CheckPair) bool { return p.A == a && p.B == b })
	if k < 0 {
		k, f.Pairs = len(f.Pairs), append(f.Pairs, wire.CheckPair{A: a, B: b})
	}
	return &f.Pairs[k]
}

// Compare records what the reports of a check show. Comparing the same reports again changes nothing.
func (f *Findings) Compare(check *wire.CheckRequest) {
	for i := range check.Reports {
		f.Dismissed = max(f.Dismissed, check.Reports[i].Dismissed)
		f.ReplayFrom = max(f.ReplayFrom, check.Reports[i].ReplayFrom)
	}
	for i := range check.Reports {
		a := &check.Reports[i]
		for _, known := range a.Results {
			if known.A != known.B {
				widen(&f.pair(known.A, known.B).Results, known.Results)
			}
		}
		for k := range i {
			if b := &check.Reports[k]; a.Replica != b.Replica {
				p := f.pair(a.Replica, b.Replica)
				compareStates(p, check, a, b)
				compareHidden(p, check, a, b)
				compareResults(p, f.Dismissed, a, b)
			}
		}
	}
	for i := range f.Pairs {
		p, ended := &f.Pairs[i], f.Dismissed
		for k := range check.Reports {
			if report := &check.Reports[k]; report.Replica == p.A || report.Replica == p.B {
				ended = max(ended, report.Replaced)
			}
		}
		if p.Results.Latest <= ended {
			p.Results = wire.CheckRange{}
		} else if p.Results.Through <= ended {
			p.Results.After, p.Results.Through = ended, p.Results.Latest
		}
	}
}

// widen merges a newly found difference into r. r.After and r.Through keep describing the earliest difference, because it
// may have caused the later ones.
func widen(r *wire.CheckRange, found wire.CheckRange) {
	isFirst := r.Through == 0
	isEarlier := found.Through != 0 && found.Through < r.Through
	if isFirst || isEarlier {
		r.After, r.Through = found.After, found.Through
	}
	r.Latest = max(r.Latest, found.Latest)
}

// SameState reports whether both reports have a state hash, and the same one.
func SameState(a, b *wire.CheckReport) bool {
	return a.Hashed && b.Hashed && a.StateHash == b.StateHash
}

// differentState reports whether two state hashes prove a difference.
func differentState(a, b *wire.CheckReport) bool {
	hashesDiffer := a.Hashed && b.Hashed && a.StateHash != b.StateHash
	return hashesDiffer && hashAlike(a, b) && !agreeAcrossBuilds(a, b)
}

// agreeAcrossBuilds reports whether two replicas have the same state, except for the hashes of values that encode themselves. A
// correct release changes those if it renames a private field.
func agreeAcrossBuilds(a, b *wire.CheckReport) bool {
	areComparable := a.Build != b.Build && a.Hashed && b.Hashed && a.Declared && b.Declared && a.PlainHash != 0
	return SameState(a, b) || areComparable && a.PlainHash == b.PlainHash
}

// hashAlike reports whether two replicas compute the same hash for the same state. Different builds may not, unless a
// schema or a declared version defines both hashes. A healthy rollout would otherwise be reported as a difference.
func hashAlike(a, b *wire.CheckReport) bool {
	areBothDeclared := a.Declared && b.Declared
	return a.Build == b.Build || areBothDeclared
}

// AllAgree reports whether all members have one state, and whether the check decides that. Two hashes that differ do, but an
// agreement needs all members. One that cannot hash its state need not agree. Only a requested check shows that, because a
// member may skip an automatic one. With asSealed, two builds are compared as by a seal, and otherwise by their whole hashes.
func AllAgree(check *wire.CheckRequest, m raft.Membership, asSealed bool) (agree, isDecided bool) {
	var first *wire.CheckHash
	differ, isComplete := false, check.Hash
	for _, member := range m.Members() {
		switch report := ReportOf(check.Reports, ReplicaOf(member)); {
		case report == nil || !report.Hashed:
			isComplete = isComplete && report != nil && !report.Retry && !report.HashDeferred && check.Action != ""
		case first == nil:
			first = new(report.HashAt(check.Index))
		case !asSealed:
			differ = differ || report.StateHash != first.State
		}
	}
	if asSealed && first != nil {
		differ = !(&seal.Check{Reports: check.Reports, IsComplete: true}).IsUnanimous(&wire.Seal{Hash: *first})
	}
	return isComplete && !differ, isComplete || differ
}

// JudgeSplit reports whether a check proves that no majority of the voters has one state (design/upgrades.md#splits), and whether it
// decides that at all.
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
	var first *wire.CheckReport
	for _, voter := range slices.Concat(m.Voters, m.Outgoing) {
		report := ReportOf(reports, ReplicaOf(voter))
		first = cmp.Or(first, report)
		if report == nil || report.PlainHash == 0 || report.Rejected != 0 || report.Build != first.Build || !isAsSure(report, first) || !isAsSure(first, report) {
			return false, false
		}
	}
	return true, true
}

// isAsSure reports whether a was sure of its state at least as long as b. A replica of 0.11.0 does not say.
func isAsSure(a, b *wire.CheckReport) bool { return a.Sure >= b.Sure || a.Sure == 0 }

// DiffersWithinBuild reports whether replicas of one build have different states, or a restore has changed this one's.
func (f *Findings) DiffersWithinBuild() bool {
	differs := func(p wire.CheckPair) bool { return p.State.Through != 0 && !p.AcrossBuilds }
	return f.Restore != 0 || f.Quarantine != 0 || slices.ContainsFunc(f.Pairs, differs)
}

// AttributesDiffer compares two values of statemachine.Inspection.AttributeHash.
func AttributesDiffer(a, b uint64) bool { return a != 0 && b != 0 && a != b }

// WithOtherAttributes returns the sorted servers that have the state of own, but different attributes.
func WithOtherAttributes(own *wire.CheckReport, reports []wire.CheckReport) (others []raft.ServerID) {
	for i := range reports {
		other := &reports[i]
		if hashAlike(own, other) && SameState(own, other) && AttributesDiffer(own.AttributeHash, other.AttributeHash) {
			others = append(others, other.Replica.Server)
		}
	}
	slices.Sort(others)
	return others
}

func compareStates(p *wire.CheckPair, check *wire.CheckRequest, a, b *wire.CheckReport) {
	switch {
	case check.ID.Compare(p.StateCheck) < 0: // a delayed report must not undo a later check
	case SameState(a, b):
		p.StateCheck, p.StateAgreed, p.State, p.AcrossBuilds = check.ID, check.Index, wire.CheckRange{}, false
	case differentState(a, b):
		p.StateCheck = check.ID
		// A quarantine proves a difference within one build, even if this replica has missed the check that found it.
		hasQuarantine := a.Quarantined || b.Quarantined
		isWithinBuild := a.Build == b.Build || hasQuarantine
		wasWithinBuild := p.State.Through != 0 && !p.AcrossBuilds
		hasFaultyBuild := a.Rejected != 0 || b.Rejected != 0
		p.AcrossBuilds = hasFaultyBuild || !isWithinBuild && !wasWithinBuild
		widen(&p.State, wire.CheckRange{After: p.StateAgreed, Through: check.Index, Latest: check.Index})
	}
}

// resultRanges calls visit for each range of entries that both replicas have executed, bounded by two indexes at which both have
// a result checksum (mark). Only replicas of the same build are compared, because a new build may word an error differently.
func resultRanges(a, b *wire.CheckReport, visit func(after, through raft.Index, equal bool)) {
	if a.Build != b.Build {
		return
	}
	var after raft.Index
	var offset uint64
	begun := false
	for _, mark := range a.Marks {
		k := slices.IndexFunc(b.Marks, func(m wire.CheckMark) bool { return m.Index == mark.Index })
		if k < 0 {
			continue
		}
		if begun {
			visit(after, mark.Index, mark.Sum-b.Marks[k].Sum == offset)
		}
		after, offset, begun = mark.Index, mark.Sum-b.Marks[k].Sum, true
	}
}

func compareResults(p *wire.CheckPair, dismissed raft.Index, a, b *wire.CheckReport) {
	isExplained := a.Rejected != 0 || b.Rejected != 0 // A seal has stopped that replica, and its state caused the results.
	resultRanges(a, b, func(after, through raft.Index, equal bool) {
		if through <= p.ResultsCompared {
			return
		}
		p.ResultsCompared = through
		if !equal && !isExplained && after >= dismissed { // ignore a range that could include an already dismissed difference
			widen(&p.Results, wire.CheckRange{After: after, Through: through, Latest: through})
		}
	})
}

// DropFormerMembers forgets the replicas that were removed, or whose store was replaced.
func (f *Findings) DropFormerMembers(m raft.Membership) {
	f.Pairs = slices.DeleteFunc(f.Pairs, func(p wire.CheckPair) bool { return !IsMember(m, p.A) || !IsMember(m, p.B) })
}

// MayHaveDiscardedState reports whether this replica may still have a state that an operator has overruled: since
// ReplayFrom, it was neither replaced, nor has it agreed with every other member.
func (f *Findings) MayHaveDiscardedState(self wire.CheckReplica, m raft.Membership) bool {
	agreed := map[wire.CheckReplica]bool{self: true}
	for _, p := range f.Pairs {
		includesSelf := p.A == self || p.B == self
		if includesSelf && p.StateAgreed >= f.ReplayFrom {
			agreed[p.A], agreed[p.B] = true, true
		}
	}
	return f.ReplayFrom > f.Replaced+1 && slices.ContainsFunc(m.Members(), func(other raft.Member) bool { return !agreed[ReplicaOf(other)] })
}

// IsMember reports whether a membership lists the replica with its store.
func IsMember(m raft.Membership, r wire.CheckReplica) bool {
	_, is := m.Find(r.Server, r.Store)
	return is
}

// Verdict is what a check means for the quarantine of one replica.
type Verdict uint8

// The verdicts.
const (
	VerdictNone     Verdict = iota // the check changes nothing
	VerdictAgrees                  // this state matches another replica's, and a majority of the voters has it
	VerdictMinority                // a majority of the voters runs this build and agrees on another state
)

// VerdictFor returns what a check means for the replica whose report is the first argument.
func VerdictFor(own *wire.CheckReport, reports []wire.CheckReport, m raft.Membership) Verdict {
	if !own.Hashed || own.Rejected != 0 {
		return VerdictNone
	}
	for i := range reports {
		other := &reports[i]
		switch {
		case other.Replica == own.Replica:
		case SameState(own, other):
			if IsMajority(m, reports, func(r *wire.CheckReport) bool { return SameState(r, own) }) {
				return VerdictAgrees
			}
		case IsMajority(m, reports, func(r *wire.CheckReport) bool {
			// Replicas that have executed entries as an untrusted build must not outvote the state that the trusted one has left.
			return SameState(r, other) && r.Build == own.Build && !r.Quarantined && isAsSure(r, own)
		}):
			return VerdictMinority
		}
	}
	return VerdictNone
}

// IsMajority reports whether the reports that satisfy ok come from a quorum. The replicas of a faulty build agree on the wrong
// state, so they do not count.
func IsMajority(m raft.Membership, reports []wire.CheckReport, ok func(*wire.CheckReport) bool) bool {
	return IsQuorum(m, func(v raft.Member) bool {
		r := ReportOf(reports, ReplicaOf(v))
		return r != nil && r.Rejected == 0 && ok(r)
	})
}

// IsQuorum reports whether a majority of all voters satisfies ok. During a joint membership, that must hold in both sets.
func IsQuorum(m raft.Membership, ok func(raft.Member) bool) bool {
	for _, voters := range [][]raft.Member{m.Voters, m.Outgoing} {
		count := 0
		for _, v := range voters {
			if ok(v) {
				count++
			}
		}
		if len(voters) > 0 && count <= len(voters)/2 {
			return false
		}
	}
	return len(m.Voters) > 0
}

// ReplicaOf returns the name under which a member appears in reports.
func ReplicaOf(m raft.Member) wire.CheckReplica {
	return wire.CheckReplica{Server: m.ID, Store: m.Store}
}

// ReportOf returns a replica's report, or nil.
func ReportOf(reports []wire.CheckReport, r wire.CheckReplica) *wire.CheckReport {
	for i := range reports {
		if reports[i].Replica == r {
			return &reports[i]
		}
	}
	return nil
}

// Differences returns the current differences, at most one of each kind.
func (f *Findings) Differences(self raft.ServerID) (all []wire.Difference) {
	for _, kind := range []wire.DifferenceKind{wire.DifferenceState, wire.DifferenceResults, wire.DifferenceHidden} {
		if d, ok := f.difference(kind); ok {
			all = append(all, d)
		}
	}
	if f.Restore != 0 {
		all = append(all, restoreDifference([]raft.ServerID{self}, f.Restore))
	}
	return all
}

// difference merges the differences of one kind between all pairs of replicas. The servers with the fewest
// disagreements go into d.Others, and the rest into d.Servers. If all have equally many, all go into d.Servers.
func (f *Findings) difference(kind wire.DifferenceKind) (d wire.Difference, ok bool) {
	counts := make(map[raft.ServerID]int)
	var first wire.CheckRange
	acrossBuilds := kind == wire.DifferenceState
	for _, p := range f.Pairs {
		r := rangeOf(p, kind)
		if r.Through == 0 {
			continue
		}
		counts[p.A.Server]++
		counts[p.B.Server]++
		acrossBuilds = acrossBuilds && p.AcrossBuilds
		endsEarlier := first.Through == 0 || r.Through < first.Through
		isNarrower := r.Through == first.Through && r.After > first.After
		if endsEarlier || isNarrower {
			first = r
		}
	}
	if len(counts) == 0 {
		return d, false
	}
	d = wire.Difference{Kind: kind, First: min(first.After+1, first.Through), Last: first.Through, AcrossBuilds: acrossBuilds}
	fewest := slices.Min(slices.Collect(maps.Values(counts)))
	for _, id := range slices.Sorted(maps.Keys(counts)) {
		if counts[id] > fewest {
			d.Servers = append(d.Servers, id)
		} else {
			d.Others = append(d.Others, id)
		}
	}
	if len(d.Servers) == 0 {
		d.Servers, d.Others = d.Others, nil
	}
	d.Text = f.differenceText(d)
	return d, true
}

// rangeOf returns the entries in which a difference between two replicas arose. It is zero if they have none of that kind.
func rangeOf(p wire.CheckPair, kind wire.DifferenceKind) wire.CheckRange {
	switch kind {
	case wire.DifferenceResults:
		return p.Results
	case wire.DifferenceHidden: // An earlier build may have lost the data at any entry, unseen by its own checks.
		return wire.CheckRange{Through: p.HiddenAt}
	default:
		return p.State
	}
}

func sidesText(d wire.Difference) string {
	if len(d.Others) > 0 {
		return "between " + wire.NameServers(d.Servers) + " and the others (" + wire.NameServers(d.Others) + ")"
	}
	return "between " + wire.NameServers(d.Servers)
}

func (f *Findings) differenceText(d wire.Difference) string {
	if d.Kind == wire.DifferenceHidden {
		return f.hiddenText(d)
	}
	who := sidesText(d)
	if d.Kind == wire.DifferenceResults {
		return fmt.Sprintf("results differ %s, first in entries %d to %d: look for a clock, random numbers or map order in "+
			"those commands; afterwards, `oarlock verify --dismiss` ends this report", who, d.First, d.Last)
	}
	entries := fmt.Sprintf("entries %d to %d", d.First, d.Last)
	if d.First > 1 {
		entries += ", or in earlier ones that a restart executed again"
	}
	if d.AcrossBuilds {
		return fmt.Sprintf("the state differs %s, first in %s: a new program is the likely cause, so keep every state, and start the "+
			"previous program on the servers that have the new one", who, entries)
	}
	return fmt.Sprintf("the state differs %s, first in %s: compare the states with `oarlock state save`, "+
		"then correct the wrong one with `oarlock state replace ID`", who, entries)
}

func restoreDifference(servers []raft.ServerID, index raft.Index) wire.Difference {
	return wire.Difference{Kind: wire.DifferenceRestore, Servers: servers, First: index, Last: index, Text: fmt.Sprintf(
		"the state of %s changed when the snapshot at entry %d was restored: Snapshot or Restore loses data; do not restart "+
			"other servers before that is fixed; afterwards, `oarlock verify --dismiss` ends this report", wire.NameServers(servers), index)}
}

// Result describes a check for the operator who requested it. Call Compare with the check first.
func (f *Findings) Result(check *wire.CheckRequest, m raft.Membership) wire.CheckResult {
	result := wire.CheckResult{Index: check.Index}
	result.Differences = slices.DeleteFunc(f.Differences(0), func(d wire.Difference) bool { return d.Kind == wire.DifferenceRestore })
	members := m.Members()
	for _, member := range members {
		if r := ReportOf(check.Reports, ReplicaOf(member)); r != nil && r.Restore != 0 {
			result.Differences = append(result.Differences, restoreDifference([]raft.ServerID{member.ID}, r.Restore))
		}
	}
	for _, member := range members {
		one := wire.ReplicaCheck{Server: member.ID, Voter: m.IsVoter(member.ID, member.Store)}
		if r := ReportOf(check.Reports, ReplicaOf(member)); r == nil {
			one.Outcome, one.Reason = wire.OutcomeNoAnswer, "it has stopped, or is unreachable or far behind"
		} else {
			one.Build, one.Hashed, one.StateHash, one.Saved, one.SaveError = r.Build, r.Hashed, r.StateHash, r.Saved, r.SaveError
			one.SnapshotHash = r.SnapshotHash
			result.Unchecked = append(result.Unchecked, r.Unchecked...)
			v := VerdictFor(r, check.Reports, m)
			// The report describes the replica before this check's verdict.
			entersQuarantine := v == VerdictMinority && !r.Released
			staysQuarantined := v == VerdictNone && r.Quarantined
			one.Quarantined = entersQuarantine || staysQuarantined || r.Rejected != 0
			one.Outcome, one.Reason = outcomeOf(r, check.Reports, result.Differences, len(members))
		}
		result.Replicas = append(result.Replicas, one)
	}
	slices.Sort(result.Unchecked)
	result.Unchecked = slices.Compact(result.Unchecked)
	return result
}

func outcomeOf(own *wire.CheckReport, reports []wire.CheckReport, differences []wire.Difference, members int) (wire.CheckOutcome, string) {
	switch {
	case slices.ContainsFunc(differences, func(d wire.Difference) bool { return slices.Contains(d.Servers, own.Replica.Server) }):
		return wire.OutcomeDiffers, ""
	case own.Rejected != 0:
		return wire.OutcomeDiffers, "a new program has differed from the previous one; see `oarlock status`"
	case own.Missed != "":
		return wire.OutcomeNotCompared, own.Missed
	case members == 1:
		return wire.OutcomeAgrees, ""
	}
	// Replicas of two builds may each agree among themselves. Only the largest such set counts as compared.
	var largest []*wire.CheckReport
	examined, sameBuild := 0, 0
	for i := range reports {
		if set := ComparedWith(&reports[i], reports); len(set) > len(largest) {
			largest = set
		}
		if reports[i].Missed == "" {
			examined++
			if reports[i].Build == own.Build {
				sameBuild++
			}
		}
	}
	switch {
	case len(largest) > 1 && slices.Contains(largest, own):
		if others := WithOtherAttributes(own, reports); len(others) > 0 {
			return wire.OutcomeAgrees, "its fields are equal, but an attribute differs from " + wire.NameServers(others) + "; see `oarlock status`"
		}
		return wire.OutcomeAgrees, ""
	case examined == 1:
		return wire.OutcomeNotCompared, "no other replica has reported its state"
	case !own.Hashed:
		return wire.OutcomeNotCompared, "its state machine has no state hash, and " + whyNoEqualSnapshot(own, reports)
	case sameBuild < examined:
		return wire.OutcomeNotCompared, "it runs another build, and no schema or declared version makes the states comparable"
	}
	return wire.OutcomeNotCompared, "no other replica has reported a state hash"
}

func whyNoEqualSnapshot(own *wire.CheckReport, reports []wire.CheckReport) string {
	hasOtherSnapshot := func(r wire.CheckReport) bool { return r.SnapshotHash != 0 && r.SnapshotHash != own.SnapshotHash }
	switch {
	case own.SnapshotError != "":
		return "no snapshot was taken: " + own.SnapshotError
	case slices.ContainsFunc(reports, hasOtherSnapshot):
		return "its snapshot differs from another replica's, which equal states can cause too: add a state hash, or compare " +
			"the states with `oarlock state save`"
	}
	return "no other replica has taken a snapshot to compare"
}

// ComparedWith returns the given report and all that were compared with it: by their state hashes or, if the state
// machine has none, by an equal snapshot. Equal results say nothing about the states.
func ComparedWith(a *wire.CheckReport, reports []wire.CheckReport) (set []*wire.CheckReport) {
	for i := range reports {
		b := &reports[i]
		isSameSnapshot := a.SnapshotHash != 0 && a.SnapshotHash == b.SnapshotHash
		if a == b || agreeAcrossBuilds(a, b) || differentState(a, b) || isSameSnapshot {
			set = append(set, b)
		}
	}
	return set
}
