package replica

import (
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// A snapshot copies every row of a state's tables, however few have changed, and a state hash reads none of them. This file
// estimates what the rows cost, for the schedule of snapshots and for Close (design/storage.md#triggers).
const (
	// defaultSnapshotReplayTime is the default of GroupOptions.SnapshotReplayTime.
	defaultSnapshotReplayTime = time.Second
	// restoresPerRowWrite is about how many times as long rows take to restore, or to put, as to write to a snapshot.
	restoresPerRowWrite = 5
	// rowTimePerByte is the assumed speed at which large rows reach the disk: 200 MB a second.
	rowTimePerByte = 5 * time.Nanosecond
	// restoreGrowthMax is the growth of the snapshot up to which the last restore predicts the next. The restore of a much
	// smaller state has measured mostly fixed costs.
	restoreGrowthMax = 2
)

// timedRestore describes a replica's last restore of a snapshot file. It is zero if there was none.
type timedRestore struct {
	bytes int64
	took  time.Duration
}

// replayTimeMax returns the execution time after which a snapshot is due. With tables and the default setting, that is at
// least the time of a restore, because a shorter replay could not even halve the time of a restart.
func (s *snapshotter) replayTimeMax() time.Duration {
	setting := s.r.group.SnapshotReplayTime
	if !s.r.applier.Program().HasTables || setting != defaultSnapshotReplayTime {
		return setting
	}
	return max(setting, s.restoreTime())
}

// restoreTime estimates how long a state with tables takes to restore from the newest snapshot.
func (s *snapshotter) restoreTime() time.Duration {
	last := s.lastRestore
	if last.bytes > 0 && s.bytes <= restoreGrowthMax*last.bytes {
		return time.Duration(float64(last.took) * float64(s.bytes) / float64(last.bytes))
	}
	return s.duration + (restoresPerRowWrite-1)*s.writeTime // The capture encodes the other fields, and counts only once.
}

// measureAfterRestore times a hash of a large state with tables. Until the first state check, Close would otherwise judge
// the hash by the size of the rows, and store none. Small states are left out, so that many shards start no slower.
func (h *stateHashes) measureAfterRestore(restored raft.SnapshotMeta) {
	r := h.r
	seemsSlow := time.Duration(restored.Size)*snapshotTimePerByte > time.Second
	isNeeded := seemsSlow && r.applier.Program().HasTables && r.seals.enabled
	if isNeeded && r.hasState() && len(h.running) == 0 {
		h.addObserveJob(true, hashOnRequest, func(time.Duration, apply.Observation) {})
	}
}

// rowsWriteTime estimates how long a snapshot takes to write rows, from their size and the time that building them took.
func rowsWriteTime(bytes int64, timeToBuild time.Duration) time.Duration {
	return max(timeToBuild/restoresPerRowWrite, time.Duration(bytes)*rowTimePerByte)
}
