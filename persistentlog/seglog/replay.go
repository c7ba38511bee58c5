package seglog

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// loadCheckpoint restores the metadata of every group from a checkpoint.
func (l *Log) loadCheckpoint(b parsedBatch) error {
	var states []persistentlog.State
	var ids []raft.GroupID
	err := b.forEachItem(func(it batchItem, _ int) error {
		n := len(ids)
		if it.kind == itemGroup {
			v, err := it.decodeUint64s(3)
			if err != nil || n > 0 && it.group <= ids[n-1] {
				return fmt.Errorf("%w: group %d in a checkpoint is invalid or out of order", errBadBatch, it.group)
			}
			ids = append(ids, it.group)
			states = append(states, persistentlog.State{First: raft.Index(v[0]), Next: raft.Index(v[1]), Commit: raft.Index(v[2])})
			return nil
		}
		if n == 0 || it.group != ids[n-1] {
			return fmt.Errorf("%w: unexpected item of kind %d of group %d", errBadBatch, it.kind, it.group)
		}
		return loadCheckpointItem(&states[n-1], it)
	})
	if err != nil {
		return err
	}
	for i, id := range ids {
		metadata, err := persistentlog.NewGroupMetadata(states[i])
		if err != nil {
			return fmt.Errorf("%w: group %d: %w", errBadBatch, id, err)
		}
		l.getOrCreateGroup(id).meta = metadata
	}
	return nil
}

func loadCheckpointItem(s *persistentlog.State, it batchItem) (err error) {
	switch it.kind {
	case itemHardState:
		s.Hard, err = wire.DecodeHardState(it.data)
	case itemBootstrap:
		s.Birth, err = wire.DecodeBootstrap(it.data)
	case itemLocalSnapshot:
		s.Snapshot, err = wire.DecodeSnapshotMeta(it.data)
	case itemTermRuns:
		v, err := it.decodeUint64s(len(it.data) / 16 * 2)
		if err != nil {
			return err
		}
		for ; len(v) > 0; v = v[2:] {
			s.Trail = append(s.Trail, raft.TermRun{First: raft.Index(v[0]), Term: raft.Term(v[1])})
		}
	case itemMembership:
		b, err := parseBlockCopy(it)
		if err != nil {
			return err
		}
		s.Memberships = append(s.Memberships, b)
	default:
		return fmt.Errorf("%w: unexpected item of kind %d in a checkpoint", errBadBatch, it.kind)
	}
	if err != nil {
		return fmt.Errorf("%w: group %d: %w", errBadBatch, it.group, err)
	}
	return nil
}

// parseBlockCopy decodes a block from a copy of the item's data, because the scanner reuses its buffer.
func parseBlockCopy(it batchItem) (raft.Block, error) {
	b, err := raft.ParseBlock(append([]byte(nil), it.data...))
	if err != nil || b.Group() != it.group {
		return raft.Block{}, fmt.Errorf("%w: group %d: invalid or unexpected block of group %d: %w", errBadBatch, it.group, b.Group(), err)
	}
	return b, nil
}

// replayItem applies one item of a save. offset is the position of the item's data in the segment. The batch has a
// valid checksum, so an invalid item here was already invalid when it was written.
func (l *Log) replayItem(seg *segment, it batchItem, offset uint32) error {
	if it.kind == itemDestroy {
		if g := l.groups[it.group]; g != nil {
			g.index.removeAll()
			delete(l.groups, it.group)
		}
		return nil
	}
	g := l.getOrCreateGroup(it.group)
	if it.kind == itemMovedBlock {
		b, err := parseBlockCopy(it)
		if err != nil {
			return err
		}
		g.index.moveBlock(seg, b.First(), blockPos{entryCount: uint32(b.Next() - b.First()), offset: offset, size: uint32(b.Size())})
		return nil
	}
	if g.meta == nil {
		g.meta = new(persistentlog.GroupMetadata)
	}
	if err := g.replayItem(seg, it, offset); err != nil {
		return fmt.Errorf("%w: group %d: %w", errBadBatch, it.group, err)
	}
	return nil
}

func (g *groupState) replayItem(seg *segment, it batchItem, offset uint32) error {
	u := persistentlog.Update{Group: it.group}
	switch it.kind {
	case itemHardState:
		hard, err := wire.DecodeHardState(it.data)
		if err != nil {
			return err
		}
		u.Hard = &hard
	case itemBootstrap:
		bootstrap, err := wire.DecodeBootstrap(it.data)
		if err != nil {
			return err
		}
		u.Birth = &bootstrap
	case itemLocalSnapshot, itemInstalledSnapshot:
		meta, err := wire.DecodeSnapshotMeta(it.data)
		if err != nil {
			return err
		}
		u.Snapshot, u.Installed = &meta, it.kind == itemInstalledSnapshot
		if u.Installed {
			g.index.removeAll()
		}
	case itemCommit, itemCompact:
		v, err := it.decodeUint64s(1)
		if err != nil {
			return err
		}
		if it.kind == itemCompact {
			return g.replayCompact(raft.Index(v[0]))
		}
		u.Commit = raft.Index(v[0])
	case itemBlock:
		b, err := parseBlockCopy(it)
		if err != nil {
			return err
		}
		if b.First() > g.meta.Next() || b.First() < g.meta.First() {
			return fmt.Errorf("the block at %d is outside the log's range, %d to %d", b.First(), g.meta.First(), g.meta.Next())
		}
		u.Blocks = []raft.Block{b}
		g.index.appendBlock(seg, false, b.First(), blockPos{entryCount: uint32(b.Next() - b.First()), offset: offset, size: uint32(b.Size())})
	case itemEmptyUpdate:
	default:
		return fmt.Errorf("unexpected item of kind %d in a save", it.kind)
	}
	g.meta.Apply(u)
	return nil
}

func (g *groupState) replayCompact(first raft.Index) error {
	if err := g.meta.Compact(first - 1); err != nil {
		return err
	}
	g.dropBlocksBefore(first)
	return nil
}
