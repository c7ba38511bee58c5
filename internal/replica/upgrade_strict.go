package replica

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// This file makes the groups of a cluster that begins empty strict (design/upgrades.md#strict-groups).

// under returns the report with the schema that the program has under the given rules.
func (p *programReport) under(rules wire.Rules) *programReport {
	if !rules.IsStrict() {
		return p
	}
	return p.inStrictGroup()
}

func (p *programReport) inStrictGroup() *programReport {
	strict := *p
	strict.Schema = p.strictSchema
	return &strict
}

// canBeStrict reports whether the program offers a strict schema, and has no type that it would refuse.
func (p *programReport) canBeStrict() bool {
	return hasItem(p.strictSchema, wire.StrictItem) && wire.StrictRefusal(p.Conditional) == ""
}

// foundsEmptyCluster reports whether this process run has taken part in the bootstrap of a cluster without data.
func (u *upgrades) foundsEmptyCluster() bool {
	return u.r.group.ID == raft.DefaultGroup && u.own.Initial && u.startedEmpty
}

// refuseLossyProgram fails before the bootstrap. Afterwards the log would have the faulty types, and refuse their correction.
func (u *upgrades) refuseLossyProgram() error {
	if reason := wire.StrictRefusal(u.own.Conditional); reason != "" && u.foundsEmptyCluster() {
		return fmt.Errorf("a new cluster cannot run this program: %s", reason)
	}
	return nil
}

// firstSchema returns the schema with which a new group begins at a level. Another group than the default one follows that
// group, so that all shards of a cluster give the same answers.
func (u *upgrades) firstSchema(rules wire.Rules, programs []memberProgram) []string {
	isInNewCluster := u.foundsEmptyCluster() || u.r.group.ID != raft.DefaultGroup && u.r.shared.levelLimit.isStrict.Load()
	anyCannot := slices.ContainsFunc(programs, func(p memberProgram) bool { return !p.report.canBeStrict() })
	if rules.Level < wire.LevelStrict || !isInNewCluster || anyCannot {
		return rules.Schema
	}
	strict := slices.Clone(programs)
	for i := range strict {
		strict[i].report = strict[i].report.inStrictGroup()
	}
	return nextSchema(nil, strict)
}
