package shardsim

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// upgradeServers replaces the old release, sometimes under a hold. The levels then rise while shards move.
func (o *operator) upgradeServers() {
	if o.chance(0.5) {
		o.restartOldServers()
		return
	}
	o.call(o.leader(raft.DefaultGroup, nil), func(result []byte, err error) {
		if err == nil && !o.calm {
			status, err := server.ParseUpgrade(result)
			o.must(err)
			o.oracle.isHeld, o.oracle.heldLevel = true, status.Level
			o.saw(sawHeld)
			o.after(o.upTo(o.trouble), func() { o.release(raft.DefaultGroup) })
		}
		o.restartOldServers()
	}, func(in *core.Inputs, done server.Completion) { in.Upgrade(server.UpgradeFinalizeHeld, done) })
}

// restartOldServers restarts one server after the other.
func (w *world) restartOldServers() {
	w.upgraded = true
	if at := slices.IndexFunc(w.hosts, runsOldRelease); at >= 0 {
		w.hosts[at].crash(w.upTo(timeout))
		w.after(w.upTo(2*timeout), w.restartOldServers)
	}
}

func runsOldRelease(h *host) bool { return h.process != nil && h.process.keepsLevel }

func (w *world) release(id raft.GroupID) {
	if id == raft.DefaultGroup {
		w.oracle.isHeld = false
	}
	w.call(w.leader(id, nil), ignore, func(in *core.Inputs, done server.Completion) { in.Upgrade(server.UpgradeRelease, done) })
}

// observeLevel checks a level that a replica has announced.
func (o *oracle) observeLevel(r *replica, level uint64) {
	h, first := historyIn(o.groups, r.id), historyIn(o.groups, raft.DefaultGroup)
	switch {
	case r.id != raft.DefaultGroup && level > max(first.level, 1):
		o.world.fail(checkLevel, "%v has level %d, but the default group has level %d", r, level, first.level)
	case o.isHeld && level > o.heldLevel:
		o.world.fail(checkLevel, "%v has level %d, but the cluster is held at level %d", r, level, o.heldLevel)
	case r.machine != nil && h.level != 0 && level > h.level:
		o.world.saw(sawShardRose)
	}
	h.level = max(h.level, level)
}

// unrisen releases the held groups, and describes a replica that lacks the highest level, or returns "".
func (w *world) unrisen() (problem string) {
	if slices.ContainsFunc(w.hosts, runsOldRelease) {
		return "a server still runs the old release"
	}
	for _, h := range w.hosts {
		for _, id := range h.openGroups() {
			r := h.replica(id)
			status := r.core.Status().Upgrade
			if status.Held && r.leads {
				w.release(id)
			}
			isFirst := problem == "" || len(status.LevelBlockers) > 0
			canRise := status.Level < wire.LevelMax && !catalog.HasLastLevel(id, status.Level)
			if w.oracle.state.Knows(h.self) && canRise && isFirst {
				problem = fmt.Sprintf("%v has level %d, and waits for %v", r, status.Level, status.LevelBlockers)
			}
		}
	}
	return problem
}
