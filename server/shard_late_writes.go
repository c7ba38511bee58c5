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
// before discarding the group. The two groups share no log, so only wall time can order their events
// (design/shards.md#recovery). A lost server may also return with earlier writes that the recovery's source lacked
// (design/shards.md#recovery).

// lastWrite is the last command of a retired replica. If the log has none, it is the last entry that was compacted.
type lastWrite struct {
	at   wire.Position
	time time.Time // zero if unknown
}

// recordLastWrite stores the lastWrite of a closed group in Server.lastWrites.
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
		if stored.First > 1 {
			s.lastWrites.Store(id, lastWrite{at: wire.Position{Term: stored.Snapshot.Term, Index: stored.First - 1}})
		}
		return err
	}
	a, err := log.findAnchor(last.First, last.Term)
	s.lastWrites.Store(id, lastWrite{wire.Position{Term: last.Term, Index: last.First + raft.Index(last.Count) - 1}, a.wallTime(last.Term, last.Time)})
	return err
}

// lateWriteNotes returns notes if this server keeps replaced groups with writes that their successors did not get.
func (s *Server) lateWriteNotes() (notes []string) {
	state := s.shared.CatalogCopy()
	if state == nil {
		return nil
	}
	var late, dropped []raft.GroupID
	for id, value := range s.lastWrites.Range {
		old := state.Record(id.(raft.GroupID))
		if old == nil || old.Phase != catalog.Retired || state.Set(old.Set) == nil {
			continue
		}
		// The terms of a recovered group begin at the time of its recovery, in microseconds (design/backups.md#jumps).
		term := state.Record(state.Set(old.Set).Groups[old.Shard]).At.Term
		if last := value.(lastWrite); term != 0 && last.time.After(time.UnixMicro(int64(term))) {
			late = append(late, old.ID)
		} else if kept, known := old.Kept(); known && kept.Before(last.at) {
			dropped = append(dropped, old.ID)
		}
	}
	add := func(ids []raft.GroupID, writes string) {
		slices.Sort(ids)
		if len(ids) > 0 {
			notes = append(notes, fmt.Sprintf("the replaced groups %s have %s; the writes are kept until you discard the groups; "+
				"to save them, stop the server and run `oarlock recover DATA_DIR --group N --to FILE`", wire.NameGroups(ids), writes))
		}
	}
	add(late, "writes from after their recovery, which the shards lack")
	add(dropped, "writes that their recovery has left out")
	return notes
}
