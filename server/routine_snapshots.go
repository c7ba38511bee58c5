package server

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// A routine snapshot is one that only the growth of the log has caused. Nobody waits for it, so it must not delay commands:
// its jobs work in short slices, and the members take theirs at different times (decision 96).
const (
	// routineSlice is how long a job works between two pauses.
	routineSlice = time.Millisecond
	// routineShare is the inverse of the share of the time that the job takes while the server executes commands.
	routineShare = 4
	// staggeredTimeMin is the time to write a snapshot below which the members need not avoid each other.
	staggeredTimeMin = 20 * time.Millisecond
	// staggerPlaces is the number of different times at which the voters take their snapshots.
	staggerPlaces = 3
)

// yieldToCommands is like pause, for a routine snapshot.
func (g *group) yieldToCommands(_, worked time.Duration, urgent func() bool) {
	if g.needsPause(urgent) {
		g.sleep(min((routineShare-1)*worked, pacePollInterval))
	}
}

// snapshotStagger shifts a replica's routine snapshots against those of the other members. All members execute the same
// entries, so their snapshots become due together. A delay shifts all later snapshots too.
type snapshotStagger struct {
	writeTime time.Duration // how long writing the last routine snapshot took, with its pauses
	shift     time.Duration // the sum of the delays so far
	until     time.Duration // the end of the last delay
}

// postpone reports whether a routine snapshot that is due must wait until the voters before this one have
// finished theirs. nextSnapshotTime then returns the end of the wait.
func (s *snapshotter) postpone(now time.Duration) bool {
	stagger := &s.stagger
	place := slices.IndexFunc(s.r.membership.Voters, func(m raft.Member) bool { return m.ID == s.r.shared.identity.Server }) % staggerPlaces
	delay := time.Duration(place)*(stagger.writeTime+stagger.writeTime/2) - stagger.shift // verifying the older snapshot takes the added half
	if stagger.writeTime < staggeredTimeMin || delay < stagger.writeTime/2 || s.logBytes >= s.r.group.logBytesPerSnapshot() {
		return false
	}
	stagger.shift, stagger.until = stagger.shift+delay, now+delay
	return true
}
