package replica

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// backupDrops holds what restores and rollbacks have left out. That is no problem, because the operator may have intended
// it (design/backups.md#outcomes).
type backupDrops struct {
	mu      sync.Mutex
	dropped map[raft.GroupID]droppedData
	// replayed has what a replay has left out, until its upload closes. Only this server knows that, and it may execute the
	// rollback long after the operator's command has ended.
	replayed map[raft.GroupID]droppedData
}

// droppedData is what the latest restore or rollback of a group has left out.
type droppedData struct {
	elements map[string]uint64 // by field; see apply.Applier.DroppedFromBackup
	at       time.Duration
}

// DescribeDrops names each field that a restore or a rollback has left out. It names it once, however many shards drop
// it.
func (s *Shared) DescribeDrops(now time.Duration, kinds *wire.Kinds) (reports []string) {
	o := &s.drops
	o.mu.Lock()
	defer o.mu.Unlock()
	isOld := func(_ raft.GroupID, d droppedData) bool { return now-d.at > restore.ReportLifetime }
	maps.DeleteFunc(o.dropped, isOld)
	maps.DeleteFunc(o.replayed, isOld) // The replica may have stopped during the upload.
	elements, groups := map[string]uint64{}, map[string][]raft.GroupID{}
	latest := make(map[raft.GroupID]droppedData)
	maps.Copy(latest, o.dropped)
	maps.Copy(latest, o.replayed)
	for _, group := range slices.Sorted(maps.Keys(latest)) {
		for field, count := range latest[group].elements {
			elements[field] += count
			groups[field] = append(groups[field], group)
		}
	}
	for _, field := range slices.Sorted(maps.Keys(elements)) {
		reports = append(reports, kinds.Add(restore.DescribeDroppedData(field, elements[field], groups[field])))
	}
	return reports
}

// set replaces a group's entry in one of the two maps.
func (o *backupDrops) set(in *map[raft.GroupID]droppedData, group raft.GroupID, elements map[string]uint64, now time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(*in, group)
	if len(elements) == 0 {
		return
	}
	if *in == nil {
		*in = make(map[raft.GroupID]droppedData)
	}
	(*in)[group] = droppedData{elements, now}
}

// reportReplayedData reports what the rollback of the open upload will lose. nil ends that report.
func (r *Replica) reportReplayedData(elements map[string]uint64) {
	r.shared.drops.set(&r.shared.drops.replayed, r.group.ID, elements, r.now)
}

// reportDroppedData reports what a backup has lost, in place of the report about the group's previous backup.
func (r *Replica) reportDroppedData(elements map[string]uint64) {
	group := r.group.ID
	r.shared.drops.set(&r.shared.drops.dropped, group, elements, r.now)
	for _, field := range slices.Sorted(maps.Keys(elements)) {
		r.shared.logInfo(restore.ReportLogMessage, "report", restore.DescribeDroppedData(field, elements[field], []raft.GroupID{group}).Error())
	}
}
