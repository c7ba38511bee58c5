//go:build linux

package world

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// advanceLevel takes a cluster of an old release to one whose levels rise by themselves. The check after each step then
// requires the highest level.
func (w *world) advanceLevel() {
	switch {
	case !w.keepsLevel:
	case w.oneIn(5):
		w.finalizeLevel2()
	case w.upgrade == upgradeHeld || w.oneIn(2):
		w.endKeptLevel()
		if !w.faultless {
			w.overlapFaults()
		}
	default:
		w.riseAfterHold()
	}
}

// endKeptLevel restarts all servers without testing.keep_level.
func (w *world) endKeptLevel() {
	w.keepsLevel = false
	w.writeConfig(w.cluster, w.cluster.file)
	w.restartEach(w.cluster.servers, func(*server) {})
}

// riseAfterHold upgrades the servers under a hold. Often one is down at the release, and the level must wait for it.
func (w *world) riseAfterHold() {
	began := w.Elapsed()
	w.hold()
	w.endKeptLevel()
	w.allow(20 * time.Second)
	w.checkHeldLevel()
	if w.faultless || w.movesVotes() || w.toleratedFailures() == 0 {
		w.perform("upgrade", "release", w.cluster.file)
	} else {
		w.releaseWithout(pick(w, w.cluster.servers...))
	}
	w.dubious = append(w.dubious, period{began - accuracy, w.Elapsed() + accuracy}) // A restore would bring the hold back.
}

func (w *world) releaseWithout(s *server) {
	defer w.disturbArchive()()
	pick(w, w.kill, w.stop)(s)
	w.allow(20 * time.Second) // Its last report must expire.
	w.must("upgrade", "release", w.cluster.file)
	w.allow(20 * time.Second)
	if level := w.levels()[1]; level > w.heldLevel {
		w.fail(rulePolicy, "a level has risen without a member", fmt.Sprintf("group 1 has level %d, but server %v is down", level, s))
	}
	w.start(s)
}

func (w *world) hold() {
	w.perform("upgrade", "hold", w.cluster.file)
	w.heldLevel = w.levels()[1]
}

// finalizeLevel2 raises the cluster by a command, and requires that no group stays behind.
func (w *world) finalizeLevel2() {
	w.perform("upgrade", "finalize", w.cluster.file, "--level", "2")
	w.heldLevel = max(w.heldLevel, 2)
	for group, level := range w.levels() {
		if level < 2 {
			w.fail(ruleTruth, "a group has not reached the level", fmt.Sprintf("group %d has level %d", group, level))
		}
	}
}

// levels returns the level of each group.
func (w *world) levels() map[uint64]uint64 {
	var groups []struct{ Group, Level uint64 }
	w.decode(w.must("upgrade", "status", w.cluster.file, "--json"), &groups)
	levels := map[uint64]uint64{}
	for _, g := range groups {
		levels[g.Group] = g.Level
	}
	return levels
}

func (w *world) checkHeldLevel() {
	for group, level := range w.levels() {
		if level > w.heldLevel {
			w.fail(rulePolicy, "a group has left the hold", fmt.Sprintf("group %d has level %d, not %d", group, level, w.heldLevel))
		}
	}
}

// requireHighestLevel waits until every group has the highest level. It gives no command that could raise one.
func (w *world) requireHighestLevel() {
	w.require(w.eventually(func() error {
		levels := w.levels()
		for group, level := range levels {
			if level != wire.LevelMax && !catalog.HasLastLevel(raft.GroupID(group), level) {
				return fmt.Errorf("the levels are %v:\n%s", levels, w.must("upgrade", "status", w.cluster.file))
			}
		}
		return nil
	}), ruleProgress, "a level does not rise")
}
