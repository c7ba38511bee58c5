package server

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Retire closes a group that a recovery has replaced, and keeps its data. The server does not open it again.
func (p placement) Retire(ctx context.Context, id raft.GroupID) error {
	s := p.s
	return s.withGroupReserved(ctx, id, func() error {
		if g := s.group(id); g != nil {
			g.noSuccessor.Store(true)
			if _, err := s.closeGroup(ctx, g); err != nil {
				return err
			}
		}
		if records, ok := s.options.Snapshots.(persistentlog.Records); ok {
			if err := records.DeleteRecord(id, catalog.LabelRecord); err != nil {
				return err
			}
		}
		if err := s.recordLastWrite(ctx, id); err != nil { // Retire the group anyway: damage may be why it was replaced.
			s.hub.publish([]Event{{Kind: EventProblem, Group: id, Err: fmt.Errorf("cannot check group %d for writes from after its recovery: %w", id, err)}})
		}
		s.unopened.set(id, false)
		return nil
	})
}

// Seed writes a new group as Restore does, with this server at the given address as its only member. The data is a copy
// of the closed group whose id is from. If from is 0, the group is empty, and begins at the given cluster time. Seed does
// nothing if an earlier call has succeeded.
func (p placement) Seed(ctx context.Context, g GroupOptions, address string, from raft.GroupID, time int64) error {
	return p.SeedAbove(ctx, g, address, from, time, 0)
}

// SeedAbove is like Seed, but the term and the index of an empty group also exceed above.
func (p placement) SeedAbove(ctx context.Context, g GroupOptions, address string, from raft.GroupID, time int64, above raft.Index) error {
	s := p.s
	return s.withGroupReserved(ctx, g.ID, func() (err error) {
		defer panics.Recover(func() string { return "write the recovered group" }, &err)
		if stored, err := s.loadGroup(g.ID); err != nil || stored.Birth.Complete {
			return err
		}
		if err := s.noteErasure(g.ID, s.shared.DestroyStored(g.ID)); err != nil { // Delete any partial data left by an earlier call.
			return err
		}
		self := raft.Member{ID: s.shared.Identity().Server, Store: s.shared.Identity().Store, Address: address}
		w := restore.NewWriter(g.ID, self, s.options.Snapshots, s.writer.saveNow)
		if from != 0 {
			return w.WriteCopy(ctx, s.options.Log, from)
		}
		return w.WriteEmpty(apply.LimitsOfNewGroup(g.Limits), time, above)
	})
}

// checkNoBackup returns an error while a client reads a backup of the group. Deleting the group then would fail a whole
// backup set, because a set cannot restart the backup of one group.
func (s *Server) checkNoBackup(id raft.GroupID) error {
	if s.backups.IsReading(id) {
		return wire.Reword(ErrChangeUnsafe, "a backup of group %d is being read", id)
	}
	return nil
}
