package server

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/raft"
)

// backupDrops holds what restores and rollbacks have left out. That is no problem, because the operator may have intended
// it (design/backups.md#outcomes).
type backupDrops struct {
	mu      sync.Mutex
	dropped map[raft.GroupID]droppedData
}

// droppedData is what the latest restore or rollback of a group has left out.
type droppedData struct {
	elements map[string]uint64 // by field
	at       time.Time
}

// restoreReports returns the RestoreReports and RestoredFrom of a status.
func (s *Server) restoreReports() (reports []string, source string) {
	if t, ok := s.options.Transport.(interface{ RestoreReports() ([]string, string) }); ok { // See package internal/node.
		reports, source = t.RestoreReports()
	}
	return append(reports, s.shared.drops.describe()...), source
}

// describe names each field once, however many shards drop it.
func (o *backupDrops) describe() (reports []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.dropped, func(_ raft.GroupID, d droppedData) bool { return time.Since(d.at) > restore.ReportLifetime })
	elements, groups := map[string]uint64{}, map[string][]raft.GroupID{}
	for _, group := range slices.Sorted(maps.Keys(o.dropped)) {
		for field, count := range o.dropped[group].elements {
			elements[field] += count
			groups[field] = append(groups[field], group)
		}
	}
	for _, field := range slices.Sorted(maps.Keys(elements)) {
		reports = append(reports, restore.DescribeDroppedData(field, elements[field], groups[field]))
	}
	return reports
}

// reportDroppedData reports what a backup has lost, in place of the report about the group's previous backup.
func (r *replica) reportDroppedData(elements map[string]uint64) {
	o, group := &r.shared.drops, r.group.ID
	o.mu.Lock()
	delete(o.dropped, group)
	if len(elements) > 0 {
		if o.dropped == nil {
			o.dropped = make(map[raft.GroupID]droppedData)
		}
		o.dropped[group] = droppedData{elements, time.Now()}
	}
	o.mu.Unlock()
	for _, field := range slices.Sorted(maps.Keys(elements)) {
		r.shared.logInfo(restore.ReportLogMessage, "report", restore.DescribeDroppedData(field, elements[field], []raft.GroupID{group}))
	}
}
