package replica

import (
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// heldGroups lists a server's groups whose upgrades are on hold, so that new shards can follow them (design/shards.md#holds).
type heldGroups struct {
	mu     sync.Mutex
	groups map[raft.GroupID]heldGroup
}

type heldGroup struct {
	application string
	program     *programReport
	rules       wire.Rules
}

// publishHold adds this group to the server's heldGroups, or removes it.
func (u *upgrades) publishHold(rules wire.Rules) {
	h := &u.r.shared.held
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.groups, u.r.group.ID)
	if !rules.Held {
		return
	}
	if h.groups == nil {
		h.groups = make(map[raft.GroupID]heldGroup)
	}
	h.groups[u.r.group.ID] = heldGroup{u.r.identity.program.Name, &u.own, rules}
}

// inheritsHold reports whether this is a shard or the catalog, and the default group is held.
func (u *upgrades) inheritsHold() bool {
	h := &u.r.shared.held
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.groups[raft.DefaultGroup].rules.Held && u.r.shared.CatalogOwns(u.r.group.ID)
}

// heldSibling returns the rules of the oldest held group that runs the same program, or zero.
func (u *upgrades) heldSibling() (rules wire.Rules) {
	h := &u.r.shared.held
	h.mu.Lock()
	defer h.mu.Unlock()
	var oldest raft.GroupID
	for id, g := range h.groups {
		isOldest := oldest == 0 || id < oldest
		if isOldest && u.runsProgramOf(g) {
			oldest, rules = id, g.rules
		}
	}
	return rules
}

// runsProgramOf reports whether this group's program has the application, the versions and the schema of a held group's.
func (u *upgrades) runsProgramOf(g heldGroup) bool {
	isSameApplication := g.application == u.r.identity.program.Name
	hasSameVersions := g.program.VersionMin == u.own.VersionMin && g.program.VersionMax == u.own.VersionMax
	return isSameApplication && hasSameVersions && slices.Equal(g.program.Schema, u.own.Schema)
}

// withHold changes a shard's first rules, so that the previous release of the application can still run it.
func (u *upgrades) withHold(rules wire.Rules, programs []memberProgram) wire.Rules {
	sibling := u.heldSibling()
	rules.Held = true
	if len(sibling.Schema) > 0 {
		rules.Schema = sibling.Schema
	}
	if lowest, highest := commonVersions(programs); rules.Version > 1 || u.isUnused() {
		rules.Version = min(max(lowest, sibling.Version), highest)
	}
	return rules
}

func (u *upgrades) isRecovering() bool { return u.record().Seed != nil }

// record returns what the catalog says about the group. That is the zero record if it is not a shard.
func (u *upgrades) record() *catalog.Record {
	if state := u.r.shared.CatalogCopy(); state != nil {
		if record := state.Record(u.r.group.ID); record != nil {
			return record
		}
	}
	return new(catalog.Record)
}

// awaitsInitialMembers reports whether a new shard still lacks some of the members whose programs decide its first rules.
func (u *upgrades) awaitsInitialMembers(programs []memberProgram) bool {
	record := u.record()
	return record.BeginsHigh() && len(programs) < len(record.Members)
}

// planAfterJump gives a shard that begins empty the level, the schema and the hold of a new one. That is necessary for a
// program without version 1, whose jump has finalized the group (see Applier.CaptureAtJump).
func (u *upgrades) planAfterJump(now time.Duration, active wire.Rules, programs []memberProgram, complete bool) {
	if active.Version == 1 || !active.Equal(wire.Rules{Level: 1, Version: u.own.VersionMin}) {
		return
	}
	record := u.record()
	isRecoveredEmpty := record.Seed != nil && !record.Seed.Copy && len(programs) == 1
	if isRecoveredEmpty || record.BeginsHigh() && complete {
		rules := active
		rules.Schema = nextSchema(nil, programs)
		u.planFirstLevel(now, rules, programs)
		if u.leader.due != nil && u.leader.due.Equal(active) {
			u.leader.due = nil
		}
	}
}

// raisesForBackup reports whether a shard must first activate the version of the backup that it is recovered from,
// and starts that. The shard has had that version before, so this ends no way back.
func (u *upgrades) raisesForBackup(version uint64) bool {
	if version <= u.newestRules().Version || !u.own.implements(version) || !u.isRecovering() {
		return false
	}
	u.leader.backupVersion, u.changed = version, true
	return true
}

// forRecovery returns the rules that follow the active ones in a shard that is being recovered. Any other group gets next.
func (u *upgrades) forRecovery(active, next wire.Rules) wire.Rules {
	switch {
	case !u.isRecovering():
		return next
	case !active.Held && u.inheritsHold(): // The copy was down when the hold began.
		active.Held = true
	case active.Version < u.leader.backupVersion:
		active.Version++
	default:
		return next
	}
	return active
}
