package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A majority that is cut off keeps serving a group that a recovery has replaced. The operator must learn of those writes
// before discarding the group. The two groups share no log, so only wall time can order their events (decision 114).

// recordLastWrite stores the time of the last command in a closed group's log in Server.lastWrites, if the log has one.
func (s *Server) recordLastWrite(ctx context.Context, id raft.GroupID) (err error) {
	defer panics.Recover(func() string { return "read the replaced group" }, &err)
	stored, err := s.loadGroup(id)
	if err != nil {
		return err
	}
	log := logScanner{ctx: ctx, log: s.options.Log, group: id, first: stored.First}
	var last raft.BlockMeta
	for end, step := stored.Next, raft.Index(8); end > log.first && last.Count == 0 && err == nil; step *= 2 {
		from := end - min(step, end-log.first)
		err = log.scan(from, end, func(b raft.Block) {
			if b.Kind() == raft.KindCommand {
				last = b.Meta()
			}
		})
		end = from
	}
	if err != nil || last.Count == 0 {
		return err
	}
	a, err := log.findAnchor(last.First, last.Term)
	s.lastWrites.Store(id, a.wallTime(last.Term, last.Time))
	return err
}

// lateWriteNotes returns a note if this server keeps groups that have accepted writes after their recovery.
func (s *Server) lateWriteNotes() []string {
	state := s.shared.catalogCopy()
	if state == nil {
		return nil
	}
	var ids []raft.GroupID
	for id, at := range s.lastWrites.Range {
		old := state.Record(id.(raft.GroupID))
		if old == nil || old.Phase != catalog.Retired || state.Set(old.Set) == nil {
			continue
		}
		// The terms of a recovered group begin at the time of its recovery, in microseconds (decision 61).
		term := state.Record(state.Set(old.Set).Groups[old.Shard]).At.Term
		if term != 0 && at.(time.Time).After(time.UnixMicro(int64(term))) {
			ids = append(ids, old.ID)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	slices.Sort(ids)
	return []string{fmt.Sprintf("the replaced groups %s have writes from after their recovery, which the shards lack; the writes are kept "+
		"until you discard the groups; to save them, stop the server and run `oarlock recover DATA_DIR --group N --to FILE`", wire.NameGroups(ids))}
}
