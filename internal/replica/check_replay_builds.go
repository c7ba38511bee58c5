package replica

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
)

// The order of a store's builds tells a release from a way back. Only the later of two builds that differ is to blame
// (design/faulty-releases.md#proof).

// buildsMax limits wire.ReplayRecord.Builds. It exceeds checkHashesMax, so the list covers every stored hash.
const buildsMax = 2 * checkHashesMax

// acceptedBuild returns the last build whose results this replica has accepted, or 0.
func (c *replayChecks) acceptedBuild() uint64 {
	if n := len(c.record.Hashes); c.record.Build == 0 && n > 0 {
		return c.record.Hashes[n-1].Build
	}
	return c.record.Build
}

// placeBuild makes the running build the last of the record's list. That needs no write of its own: the list matters only
// beside something else that this build stores.
func (c *replayChecks) placeBuild() {
	own, accepted, builds := c.r.checks.build, c.acceptedBuild(), c.record.Builds
	ranLast := len(builds) > 0 && builds[len(builds)-1] == own && accepted == own
	if !ranLast || !c.enabled {
		c.record.Inherited, c.record.Mixed = 0, false
	}
	if len(builds) == 0 { // A store of 0.10.0 has no list.
		for _, h := range c.record.Hashes {
			if h.Build != own && h.Build != accepted && !slices.Contains(builds, h.Build) {
				builds = append(builds, h.Build)
			}
		}
	}
	if accepted != 0 && !slices.Contains(builds, own) {
		builds = endWith(builds, accepted) // Builds that were never accepted are no predecessors.
	}
	builds = endWith(builds, own)
	c.record.Builds = builds[max(0, len(builds)-buildsMax):]
	if d := c.record.Difference; d.Unserved && !d.Saved && d.Build != own {
		c.record.Difference, c.writeAt = wire.ReplayDifference{}, 0
	}
}

// endWith cuts a list after a build, or appends that build.
func endWith(builds []uint64, last uint64) []uint64 {
	if k := slices.Index(builds, last); k >= 0 {
		return builds[:k+1]
	}
	return append(builds, last)
}

// predecessor returns the build that the running one has replaced on this store, or 0.
func (c *replayChecks) predecessor() uint64 {
	if n := len(c.record.Builds); n > 1 {
		return c.record.Builds[n-2]
	}
	return 0
}

// assumeMixed begins the first run of a build. That needs no write of its own: until the record names this build, each start does it again.
func (c *replayChecks) assumeMixed() { c.record.Mixed = true }

// setMixed records what a check has shown about the peers' builds.
func (c *replayChecks) setMixed(isMixed bool) {
	if c.record.Mixed != isMixed {
		c.record.Mixed = isMixed
		c.writeSoon(c.r.now)
	}
}

// isEarlierBuild is false for the running build, and for one from which it has gone back.
func (c *replayChecks) isEarlierBuild(build uint64) bool {
	return build != c.r.checks.build && slices.Contains(c.record.Builds, build)
}

// awaitsVerdict reports whether a comparison with an earlier build is due or running, and may still stop the replica.
func (c *replayChecks) awaitsVerdict() bool {
	if !c.hasBegun {
		return c.enabled && c.isEarlierBuild(c.acceptedBuild())
	}
	return c.peers.isPending() || slices.ContainsFunc(c.pending, func(h wire.CheckHash) bool { return c.isEarlierBuild(h.Build) })
}

// stopsReplica reports whether the running build is proven to differ, or starts from a snapshot of such a build.
func (c *replayChecks) stopsReplica() bool {
	d := &c.record.Difference
	return d.Proven && (d.Build == c.r.checks.build || d.Saved)
}

// rejectProgram records that the running build differs from an earlier one, and withdraws its hashes.
func (c *replayChecks) rejectProgram(d wire.ReplayDifference) {
	r := c.r
	addsNothing := c.stopsReplica() || c.rejectsProgram() && !d.Proven
	if addsNothing {
		return
	}
	d.Build, d.Saved = r.checks.build, d.Saved || c.record.Difference.Saved
	d.Unserved = d.Proven && !r.guard.hasServed && c.peers.previous != d.Build
	c.forget(func(h wire.CheckHash) bool { return h.Build == d.Build })
	c.changeFindings(func(f *wire.ReplayRecord) {
		f.Difference = d
		if f.Build == d.Build {
			f.Build = c.predecessor()
		}
	})
}

// trustSnapshot ends the suspicion that the snapshot has the state of a stopped build.
func (c *replayChecks) trustSnapshot() {
	if d := &c.record.Difference; d.Proven && d.Saved {
		c.changeFindings(func(f *wire.ReplayRecord) { f.Difference.Saved = false })
	}
}

const (
	dismissAdvice = "`oarlock verify --dismiss` accepts the current state and ends this report"
	repairAdvice  = "start the previous program and get the state from an intact leader (`oarlock state replace`) or an earlier backup"
	restoreAdvice = "in that case, restore the backup to a new cluster with the program that wrote the entries"
	versionAdvice = "start the previous program again, and make the change in a new version"
)

// problem describes the stored difference, or returns nil if there is none.
func (c *replayChecks) problem() error {
	d := c.record.Difference
	switch {
	case d.Last == 0:
		return nil
	case d.Proven && d.Saved && d.Build != c.r.checks.build:
		return fmt.Errorf("a program that ran on this server executed entries %d to %d differently from its predecessor, and its snapshot "+
			"may have that state: run `oarlock verify`, and if this server stays quarantined, `oarlock state replace %d`; %s",
			d.First, d.Last, c.r.checks.self.Server, dismissAdvice)
	case d.Saved && !d.Proven:
		return fmt.Errorf("a new program has executed entries %d to %d differently, and the log's size or a repair required a "+
			"snapshot of that state, so going back does not repair it; %s; %s", d.First, d.Last, repairAdvice, dismissAdvice)
	case d.Build == d.PreviousBuild:
		return fmt.Errorf("after a restart, the same program executed entries %d to %d differently: its commands or its initial state "+
			"depend on something outside the log, or its snapshot is incomplete; %s", d.First, d.Last, dismissAdvice)
	case c.rejectsProgram() && d.FoundBy != 0:
		return fmt.Errorf("on server %d, this program executes entries differently from the previous program; %s; %s",
			d.FoundBy, versionAdvice, dismissAdvice)
	case c.rejectsProgram():
		return fmt.Errorf("this program executes entries %d to %d differently from the previous program: a command or an initial value "+
			"has changed, or a dropped field was in use; %s; if that program can no longer run, restore a backup; %s",
			d.First, d.Last, versionAdvice, dismissAdvice)
	}
	return fmt.Errorf("a program that ran on this server executed entries %d to %d differently from its predecessor, so it may have "+
		"returned wrong results; %s", d.First, d.Last, dismissAdvice)
}
