package replica

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/wire"
)

// The functions in this file compute a group's next rules from the reports of its members.

// commonVersions returns the range of versions that all programs implement. It is empty if lowest > highest.
func commonVersions(programs []memberProgram) (lowest, highest uint64) {
	highest = math.MaxUint64
	for _, p := range programs {
		lowest, highest = max(lowest, p.report.VersionMin), min(highest, p.report.VersionMax)
	}
	return lowest, highest
}

// firstRules returns the rules that finalize a group. A group whose state is still empty starts with the highest common
// version. ok is false if the programs have no suitable version in common.
func firstRules(programs []memberProgram, empty bool) (_ wire.Rules, ok bool) {
	lowest, version := commonVersions(programs)
	if !empty {
		version = 1
	}
	return wire.Rules{Level: 1, Version: version, Schema: nextSchema(nil, programs)}, lowest <= version
}

// nextRules returns the rules that follow the active ones, or the active ones if nothing can be activated.
func nextRules(active wire.Rules, programs []memberProgram) wire.Rules {
	lowest, highest := commonVersions(programs)
	if active.Held || lowest > active.Version || highest < active.Version {
		return active
	}
	next := active
	next.Schema = keepAtomic(active, nextSchema(active.Schema, programs))
	if highest > active.Version {
		next.Version++
	}
	return next
}

// keepAtomic keeps an atomic group so until its rise, if a release has replaced the option with the default. That release
// relies on the undo, but its item counts only from a higher level.
func keepAtomic(active wire.Rules, next []string) []string {
	hasDefault := slices.ContainsFunc(wire.DefaultAtomicItems, func(item string) bool { return hasItem(next, item) })
	if active.Level >= wire.LevelStrict || !hasDefault {
		return next
	}
	for _, item := range wire.AtomicItems {
		if hasItem(active.Schema, item) && !hasItem(next, item) {
			next = slices.Sorted(slices.Values(append(slices.Clip(next), item)))
		}
	}
	return next
}

// nextSchema returns the items that all programs have, and the active items that some program still has. If any member
// reports no schema, the active schema is returned unchanged, because that member may still depend on it.
func nextSchema(active []string, programs []memberProgram) (next []string) {
	if slices.ContainsFunc(programs, func(p memberProgram) bool { return len(p.report.Schema) == 0 }) {
		return active
	}
	for _, item := range programs[0].report.Schema {
		if !slices.ContainsFunc(programs, func(p memberProgram) bool { return !hasItem(p.report.Schema, item) }) {
			next = append(next, item)
		}
	}
	for _, item := range active {
		if slices.ContainsFunc(programs, func(p memberProgram) bool { return hasItem(p.report.Schema, item) }) {
			next = append(next, item)
		}
	}
	if len(next) == 0 {
		return active
	}
	slices.Sort(next)
	return slices.Compact(next)
}

func hasItem(schema []string, item string) bool {
	_, found := slices.BinarySearch(schema, item)
	return found
}

// wantedRules returns the next version if any member of a finalized group has it, or else the active one. It also returns
// the schema items that such a member has, and that are not active.
func wantedRules(active wire.Rules, programs []memberProgram) (wantedVersion uint64, wantedItems []string) {
	wantedVersion = active.Version
	for _, p := range programs {
		if p.report == nil || !active.Finalized() {
			continue
		}
		if p.report.VersionMax > active.Version {
			wantedVersion = active.Version + 1
		}
		for _, item := range p.report.Schema {
			if !hasItem(active.Schema, item) && !isPremature(item, active) {
				wantedItems = append(wantedItems, item)
			}
		}
	}
	return wantedVersion, wantedItems
}

// isPremature reports whether an item has no effect at the group's level. Nobody waits for it.
func isPremature(item string, active wire.Rules) bool {
	return active.Level < wire.LevelStrict && slices.Contains(wire.DefaultAtomicItems, item)
}

// waitingChanges returns the items that a member has but that are not active, and the active items that a member lacks. The
// switch of atomic commands comes first, so that a shortened list has it. The positions and names of fields mostly repeat
// those fields, so they are left out unless nothing else waits.
func waitingChanges(active wire.Rules, programs []memberProgram) []wire.UpgradeChange {
	var atomic, positions, others []wire.UpgradeChange
	note := func(item string, removes bool) {
		change := wire.UpgradeChange{Item: item, Removes: removes}
		switch path, _, _ := strings.Cut(item, " "); {
		case wire.IsAtomicItem(item):
			atomic = append(atomic, change)
		case strings.Contains(path, ".#"), wire.IsNameItem(item): // as in "command:login.#6 Agent"
			positions = append(positions, change)
		default:
			others = append(others, change)
		}
	}
	_, added := wantedRules(active, programs)
	slices.Sort(added)
	for _, item := range slices.Compact(added) {
		note(item, false)
	}
	for _, item := range active.Schema {
		lacksItem := func(p memberProgram) bool {
			return p.report != nil && len(p.report.Schema) > 0 && !hasItem(p.report.Schema, item)
		}
		if slices.ContainsFunc(programs, lacksItem) {
			note(item, true)
		}
	}
	if len(atomic)+len(others) == 0 {
		return positions
	}
	return append(atomic, others...)
}

// atomicity returns UpgradeStatus.Atomic.
func atomicity(active wire.Rules) string {
	switch {
	case len(active.Schema) == 0:
		return ""
	case active.IsAtomic():
		return wire.AtomicOn
	}
	return wire.AtomicOff
}

// upgradeBlockers returns the members that prevent finalizing or, in a finalized group, the activation of a version or
// schema item that another member supports.
func upgradeBlockers(active wire.Rules, programs []memberProgram) (blockers []wire.UpgradeBlocker) {
	wantedVersion, wantedItems := wantedRules(active, programs)
	pending := !active.Finalized() || wantedVersion > active.Version || len(wantedItems) > 0
	for _, p := range programs {
		var reason string
		switch {
		case p.report == nil && pending:
			reason = p.missing
		case p.report == nil:
		case !p.report.implements(active.Version):
			reason = fmt.Sprintf("its program implements %s, but the active version is %d", p.report.describeVersions(), active.Version)
		case !p.report.implements(wantedVersion):
			reason = fmt.Sprintf("its program lacks version %d", wantedVersion)
		default:
			if k := slices.IndexFunc(wantedItems, func(item string) bool { return !hasItem(p.report.Schema, item) }); k >= 0 {
				reason = fmt.Sprintf("its program lacks %q", wantedItems[k])
			}
		}
		if reason != "" {
			blockers = append(blockers, wire.UpgradeBlocker{Server: p.id, Reason: reason})
		}
	}
	return blockers
}

// describeBlockers returns the blockers as one line of text.
func describeBlockers(blockers []wire.UpgradeBlocker) string {
	texts := make([]string, len(blockers))
	for i, b := range blockers {
		texts[i] = fmt.Sprintf("server %d: %s", b.Server, b.Reason)
	}
	return strings.Join(texts, "; ")
}
