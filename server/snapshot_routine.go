package server

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// A routine snapshot is triggered only by the growth of the log. Nobody waits for it, so it must not delay commands: its
// jobs work in short slices, and the members take their routine snapshots at different times (design/snapshots.md#pacing).
const (
	// routineSlice is how long a job works between two pauses.
	routineSlice = time.Millisecond
	// While the server executes commands, a routine job works for 1/routineShare of the time.
	routineShare = 4
	// Members stagger their snapshots only if writing one takes at least staggeredTimeMin.
	staggeredTimeMin = 20 * time.Millisecond
	// staggerPlaces is the number of different times at which the voters take their snapshots.
	staggerPlaces = 3
)

// yieldToCommands pauses a routine snapshot in proportion to the time worked, unless the server is idle or urgent
// returns true.
func (g *group) yieldToCommands(_, worked time.Duration, urgent func() bool) {
	if g.needsPause(urgent) {
		g.sleep(min((routineShare-1)*worked, pacePollInterval))
	}
}

// snapshotStagger delays a replica's routine snapshots, so that the members take them at different times. They would
// otherwise be due together, because all members execute the same entries. A delay shifts all later snapshots too.
type snapshotStagger struct {
	writeTime time.Duration // how long writing the last routine snapshot took, with its pauses
	shift     time.Duration // the sum of the delays so far
	until     time.Duration // the end of the last delay
}

// postpone reports whether a routine snapshot that is due must wait, so that the voters listed before this server can
// finish their snapshots first. nextSnapshotTime then returns the end of the wait.
func (s *snapshotter) postpone(now time.Duration) bool {
	stagger := &s.stagger
	place := slices.IndexFunc(s.r.membership.Voters, func(m raft.Member) bool { return m.ID == s.r.shared.identity.Server }) % staggerPlaces
	delay := time.Duration(place)*(stagger.writeTime+stagger.writeTime/2) - stagger.shift // the extra half allows for verifying the older snapshot
	if stagger.writeTime < staggeredTimeMin || delay < stagger.writeTime/2 || s.logBytes >= s.r.group.logBytesPerSnapshot() {
		return false
	}
	stagger.shift, stagger.until = stagger.shift+delay, now+delay
	return true
}
