package seal

import (
	"cmp"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A Check has what the leader knows about the last check in its log. No seal follows that check yet, so each report
// takes all seals into account.
type Check struct {
	Index     raft.Index
	Trusted   uint64             // the build that the log trusts at the check
	Displaced uint64             // see wire.Trust
	Reports   []wire.CheckReport // also those of witnesses

	HasQuorum   bool // the reports come from a Raft quorum
	IsComplete  bool // all full voters have reported a hash
	IsDismissal bool // an operator accepts the state, if all replicas have the same
}

// Decide turns a check into a seal, or returns nil. awaited has the builds of the full members that may yet report, with zero for
// an unknown one. Decide returns nil while one of them could change the decision.
func (c *Check) Decide(awaited []uint64) *wire.Seal {
	if !c.HasQuorum {
		return nil
	}
	if chosen := c.chosenByOperator(); chosen != nil {
		return &wire.Seal{Hash: chosen.HashAt(c.Index), Confirmed: c.Index, Overrules: true, Forced: true}
	}
	deciders := c.deciders()
	if len(deciders) == 0 {
		return nil
	}
	// Only the trusted build can equal a replica that has it, and is sure of the whole state.
	confirms := deciders[0].Sure >= c.Index && c.isTrusted(deciders[0].Build)
	needsAll, awaitsDisplaced := !confirms || c.IsDismissal, c.Displaced != 0 && slices.Contains(awaited, c.Displaced)
	if needsAll && len(awaited) > 0 || awaitsDisplaced {
		return nil
	}
	rivals := len(deciders) + count(awaited, func(build uint64) bool { return build == 0 || c.isTrusted(build) })
	for i := range deciders {
		hash := deciders[i].HashAt(c.Index)
		if 2*count(deciders, func(r wire.CheckReport) bool { return IsEqual(&r, &hash) }) > rivals {
			return c.withDisplaced(&wire.Seal{Hash: c.preferTrusted(&hash), Confirmed: deciders[i].Sure, Overrules: !confirms})
		}
	}
	return nil
}

// withDisplaced gives the trust back to a build that has lost it by its absence, if that build has the sealed state. Otherwise one
// restart of the last server with the previous program would end its say.
func (c *Check) withDisplaced(s *wire.Seal) *wire.Seal {
	for i := range c.Reports {
		if r := &c.Reports[i]; r.Build == c.Displaced && canHaveTrust(r, &s.Hash) {
			s.Hash, s.Overrules = r.HashAt(c.Index), true
			break
		}
	}
	return s
}

// TrustAfter returns the replicated state after a seal.
func TrustAfter(t wire.Trust, s *wire.Seal) wire.Trust {
	switch build := s.Hash.Build; {
	case s.Forced || build == t.Displaced:
		t.Displaced = 0
	case build != t.Build:
		t.Displaced = t.Build
	}
	t.Build = s.Hash.Build
	if s.Overrules {
		t.Overruled = s.Hash.Index
	}
	return t
}

// canHaveTrust reports whether a replica has the right state, and could confirm answers.
func canHaveTrust(r *wire.CheckReport, right *wire.CheckHash) bool {
	return !r.Abstains && !r.SkipsSeals && IsEqual(r, right)
}

func (c *Check) isTrusted(build uint64) bool { return c.Trusted == 0 || c.Trusted == build }

// preferTrusted returns the hashes of a replica with the trusted build and the right state, if there is one. Under load, the
// build that has just lost the trust is the surest at the next check. Without this rule, each seal would move the trust back.
func (c *Check) preferTrusted(right *wire.CheckHash) wire.CheckHash {
	keepsTrust := func(r wire.CheckReport) bool { return c.isTrusted(r.Build) && canHaveTrust(&r, right) }
	if k := slices.IndexFunc(c.Reports, keepsTrust); k >= 0 && !c.isTrusted(right.Build) {
		return c.Reports[k].HashAt(c.Index)
	}
	return *right
}

// deciders returns the reports of the replicas that were sure the longest, and only those with the trusted build if there are any.
// The process that has run longest comes first, so that a lost trust does not go to the newest build.
func (c *Check) deciders() []wire.CheckReport {
	all := slices.DeleteFunc(slices.Clone(c.Reports), func(r wire.CheckReport) bool { return !r.Hashed || r.Abstains })
	var surest raft.Index
	for i := range all {
		surest = max(surest, all[i].Sure)
	}
	all = slices.DeleteFunc(all, func(r wire.CheckReport) bool { return r.Sure < surest })
	if slices.ContainsFunc(all, func(r wire.CheckReport) bool { return c.isTrusted(r.Build) }) {
		all = slices.DeleteFunc(all, func(r wire.CheckReport) bool { return !c.isTrusted(r.Build) })
	}
	slices.SortStableFunc(all, func(a, b wire.CheckReport) int { return cmp.Compare(b.RunNanos, a.RunNanos) })
	return all
}

// chosenByOperator returns the report of a replica that an operator has released, or any report if a dismissal accepts the one
// state of all replicas. A dismissal never chooses between states, and forces nothing unless a replica abstains.
func (c *Check) chosenByOperator() *wire.CheckReport {
	hashed := slices.DeleteFunc(slices.Clone(c.Reports), func(r wire.CheckReport) bool { return !r.Hashed })
	// Without a plain hash, a release only ends a quarantine by the majority.
	if k := slices.IndexFunc(hashed, func(r wire.CheckReport) bool { return r.Released && r.PlainHash != 0 }); k >= 0 {
		return &hashed[k]
	}
	if !c.IsDismissal || !c.IsComplete || !slices.ContainsFunc(hashed, func(r wire.CheckReport) bool { return r.Abstains }) {
		return nil
	}
	// A build that drops a field equals two states that differ in that field. So each pair is compared.
	for i := range hashed {
		hash := hashed[i].HashAt(c.Index)
		if slices.ContainsFunc(hashed, func(r wire.CheckReport) bool { return !IsEqual(&r, &hash) }) {
			return nil
		}
	}
	return &hashed[0]
}

// IsUnanimous reports whether all full voters have the state of the check's seal, and none is stopped or in doubt. Only such a
// check may end the way back.
func (c *Check) IsUnanimous(s *wire.Seal) bool {
	objects := func(r wire.CheckReport) bool { return r.Hashed && (r.Abstains || !IsEqual(&r, &s.Hash)) }
	return c.IsComplete && !slices.ContainsFunc(c.Reports, objects)
}

// IsEqual reports whether a report has the given state.
func IsEqual(r *wire.CheckReport, right *wire.CheckHash) bool {
	own := r.HashAt(right.Index)
	return r.Hashed && Compare(&own, right) == Equal
}

// Outcomes counts the replicas that have the leader's outcome of one command. The leader is one of them.
type Outcomes struct {
	IsSure  bool // one of them was sure of its state after the command
	Voters  int  // how many of them are voters
	InReach int  // the full voters that are neither stopped nor behind
}

// MayAnswer reports whether the leader may answer a command that no seal covers. The trusted build may be about to vanish, so
// the majority must agree too: otherwise its next seal would undo the answer.
func (o Outcomes) MayAnswer() bool { return o.IsSure && 2*o.Voters > o.InReach }

func count[T any](all []T, is func(T) bool) (n int) {
	for _, one := range all {
		if is(one) {
			n++
		}
	}
	return n
}
