package replica

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// levelLimit follows the level of a server's default group. No other group rises above it, so that the default group alone
// decides when the way back to an older release ends (design/upgrades.md#rises).
type levelLimit struct {
	applies atomic.Bool // the server has a default group
	level   atomic.Uint64
	mayRise atomic.Bool // the default group is new, or is replaying its log

	isStrict atomic.Bool // of the default group; it is stored before the level
}

// allows reports whether a group may rise to a level.
func (l *levelLimit) allows(group raft.GroupID, level uint64) bool {
	return group == raft.DefaultGroup || !l.applies.Load() || level <= l.level.Load()
}

// publishLevel updates the server's levelLimit if this is the default group.
func (u *upgrades) publishLevel() {
	r := u.r
	if r.group.ID != raft.DefaultGroup {
		return
	}
	rules := r.applier.Rules()
	level := rules.Level
	mayRise := u.isNewGroup() || !r.hasState() || r.applied < u.storedCommit
	// Load before storing, because this runs in every turn, and other groups read the same memory.
	if limit := &r.shared.levelLimit; !limit.applies.Load() || limit.level.Load() != level || limit.mayRise.Load() != mayRise {
		limit.isStrict.Store(rules.IsStrict())
		limit.level.Store(level)
		limit.mayRise.Store(mayRise)
		limit.applies.Store(true)
	}
}

// commonLevel returns the highest level that all programs implement.
func commonLevel(programs []memberProgram) uint64 {
	level := uint64(wire.LevelMax)
	for _, p := range programs {
		level = min(level, p.report.LevelMax)
	}
	return level
}

// dueLevel returns the highest level to which the group can rise, or 0.
func dueLevel(active wire.Rules, programs []memberProgram) uint64 {
	level := commonLevel(programs)
	if level <= active.Level || len(levelBlockers(level, active.Version, programs)) > 0 {
		return 0
	}
	return level
}

// levelBlockers returns the members that keep a group from rising to a level. That includes a member that lacks the
// active version: its program must be replaced, and the next one may lack the level.
func levelBlockers(level, version uint64, programs []memberProgram) (blockers []wire.UpgradeBlocker) {
	for _, p := range programs {
		if p.report == nil {
			blockers = append(blockers, wire.UpgradeBlocker{Server: p.id, Reason: p.missing})
		} else if p.report.LevelMax < level {
			blockers = append(blockers, wire.UpgradeBlocker{Server: p.id, Reason: lacksLevelReason(level)})
		} else if !p.report.implements(version) {
			reason := fmt.Sprintf("its program implements %s, but the active version is %d", p.report.describeVersions(), version)
			blockers = append(blockers, wire.UpgradeBlocker{Server: p.id, Reason: reason})
		}
	}
	return blockers
}

func lacksLevelReason(level uint64) string {
	return fmt.Sprintf("its program lacks level %d of oarlock's rules: upgrade it to a newer release of oarlock", level)
}

// firstLevelTimeouts is how many election timeouts a new group waits for the level of the default group. That group may
// need several elections, because votes often split between distant servers. A group that does not wait begins at level 1,
// and never logs its initial state.
const firstLevelTimeouts = 8

// planFirstLevel chooses the level of a new group, and schedules its first upgrade entry. It may wait
// for the level of the default group instead.
func (u *upgrades) planFirstLevel(now time.Duration, rules wire.Rules, programs []memberProgram) {
	r, l := u.r, &u.leader
	if !r.group.InternalKeepsLevel {
		rules.Level = commonLevel(programs)
	}
	if r.group.ID == raft.DefaultGroup && !u.own.Initial {
		// An old cluster may keep all its data in other groups. Only a levelRise looks at those, before it ends the way back.
		rules.Level = min(rules.Level, wire.LevelWithoutRise)
	}
	if limit := &r.shared.levelLimit; rules.Level > 1 && !limit.allows(r.group.ID, rules.Level) {
		if limit.mayRise.Load() && now < l.electedAt+firstLevelTimeouts*r.timeoutMax() {
			l.polling, l.pausing = true, true
			return
		}
		rules.Level = min(rules.Level, max(limit.level.Load(), 1))
	}
	rules.Schema = u.firstSchema(rules, programs)
	if u.inheritsHold() {
		rules = u.withHold(rules, programs)
	}
	if rules.Level > 1 && r.applier.Program().IsLayer() && u.isUnused() {
		rules.Initial = wire.InitialDue
	}
	l.due = &rules
}

// awaitsFirstLevel reports whether this leader of a new group has yet to choose the group's level, or to execute that entry.
func (u *upgrades) awaitsFirstLevel() bool {
	return u.isNewGroup() && u.awaitsRules()
}

// planLevel handles an operator's request to raise the group to a level, which overrules a hold. next holds the group's other rules.
func (u *upgrades) planLevel(now time.Duration, level uint64, next wire.Rules, programs []memberProgram) {
	r, l := u.r, &u.leader
	refuse := func(kind wire.Kind, why string) {
		u.answerRequest(kind.Mark(fmt.Errorf("%w: group %d cannot rise to level %d: %s", wire.ErrUpgrade, r.group.ID, level, why)))
	}
	switch blockers := levelBlockers(level, next.Version, programs); {
	case len(blockers) > 0:
		refuse(kindOfMissing(programs), describeBlockers(blockers))
	// Keep shards at or below the level of the default group, because they may move to any of its members.
	case !r.shared.CatalogOwns(r.group.ID) || r.shared.levelLimit.level.Load() >= level:
		next.Level = level
		l.due, l.dueAction = &next, true
	case now <= l.requests[0].deadline:
		l.polling = true
	default:
		refuse(wire.KindDefaultGroupFirst, fmt.Sprintf("group 1 has not reached that level on server %d: raise group 1 first", r.shared.identity.Server))
	}
}
