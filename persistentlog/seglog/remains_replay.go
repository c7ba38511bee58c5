package seglog

import (
	"errors"
	"fmt"
	"sort"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// groupRemains replays the saves of a group, of which any may be missing.
type groupRemains struct {
	storedir.GroupRemains
	// These are the values of remainsReader.gaps at the group's last item, and at the last one that has set the log's end.
	gapsAtItem, gapsAtEnd int
	lastRun               *runBlocks // where the last of Runs is stored
}

// runBlocks locates the blocks of a run, which are all in one file.
type runBlocks struct {
	fs     vfs.FS
	path   string
	blocks []foundBlock
}

type foundBlock struct {
	next         raft.Index
	offset, size uint32
}

// group returns the group for the next item.
func (r *remainsReader) group(id raft.GroupID) *groupRemains {
	g := r.groups[id]
	if g == nil {
		g = &groupRemains{gapsAtEnd: r.gapsAtCheckpoint}
		g.First, g.Next = 1, 1
		g.Committed = make(storedir.TermEnds)
		r.groups[id] = g
	}
	if g.gapsAtItem != r.gaps { // A missing save may have replaced entries, so a later commit index does not cover them.
		g.endTrail()
		g.gapsAtItem = r.gaps
	}
	return g
}

func (g *groupRemains) endTrail() {
	g.Committed.Add(&g.State, g.Commit)
	g.Trail = nil
}

// addBatch replays an intact batch, which begins at the given offset.
func (r *remainsReader) addBatch(b parsedBatch, path string, at int64) error {
	if b.saveNumber <= r.lastSave {
		return fmt.Errorf("save %d is left from an earlier use of the file", b.saveNumber)
	}
	if b.saveNumber == r.marker.Number && b.checksum != r.marker.Checksum {
		r.marker.TailLost = true
	}
	r.lastSave, r.successor = b.saveNumber, segmentHeader{}
	earlier := r.groups
	if b.kind == batchCheckpoint { // It lists all groups that were not destroyed.
		r.groups, r.gapsAtCheckpoint = make(map[raft.GroupID]*groupRemains), r.gaps
	}
	return b.forEachItem(func(it batchItem, offset int) error {
		switch it.kind {
		case itemPositions, itemMovedPositions:
			return nil
		case itemNextSegment:
			v, err := it.decodeUint64s(2)
			if err == nil {
				r.successor = segmentHeader{number: v[0], salt: v[1]}
			}
			return err
		case itemDestroy:
			delete(r.groups, it.group)
			return nil
		case itemBlock, itemMovedBlock:
			return r.addBlock(it, path, at+int64(offset), false)
		case itemGroup:
			r.groups[it.group] = earlier[it.group]
		}
		return r.group(it.group).addRecord(it)
	})
}

// addLooseBlocks adds the intact blocks of a damaged batch. It stops at an item whose content does not confirm its
// length, because a wrong length could lead into a client's command.
func (r *remainsReader) addLooseBlocks(raw []byte, path string, at int64) {
	for rest := raw[batchHeaderSize:]; ; {
		it, next, err := splitItem(rest)
		if err != nil {
			return
		}
		if _, size, err := raft.ParseBlockHeader(it.data); err == nil && raft.BlockHeaderSize+size == len(it.data) {
			_ = r.addBlock(it, path, at+int64(len(raw)-len(rest)+itemHeaderSize), true) // The batch is already reported as damaged.
		} else if new(groupRemains).addRecord(it) != nil {
			return
		}
		rest = next
	}
}

func (r *remainsReader) addBlock(it batchItem, path string, at int64, loose bool) error {
	b, err := parseBlockCopy(it)
	if err != nil {
		return err
	}
	g := r.group(it.group)
	if loose || g.lastRun == nil || g.lastRun.path != path || !g.Runs[len(g.Runs)-1].Extend(b) {
		g.lastRun = &runBlocks{fs: r.fs, path: path}
		run := storedir.NewRun(b)
		run.Loose, run.Read = loose, g.lastRun.read
		g.Runs = append(g.Runs, run)
	}
	g.lastRun.blocks = append(g.lastRun.blocks, foundBlock{next: b.Next(), offset: uint32(at), size: uint32(b.Size())})
	if loose || it.kind == itemMovedBlock {
		return nil
	}
	g.Trail = g.Trail[:sort.Search(len(g.Trail), func(i int) bool { return g.Trail[i].First >= b.First() })]
	if len(g.Trail) == 0 || g.Trail[len(g.Trail)-1].Term != b.Term() {
		g.Trail = append(g.Trail, raft.TermRun{First: b.First(), Term: b.Term()})
	}
	g.Memberships = g.Memberships[:sort.Search(len(g.Memberships), func(i int) bool { return g.Memberships[i].First() >= b.First() })]
	if b.Kind() == raft.KindMembership {
		g.Memberships = append(g.Memberships, b)
	}
	g.Next, g.LastTerm = b.Next(), b.Term()
	g.gapsAtEnd = g.gapsAtItem
	return nil
}

// read implements storedir.Run.Read.
func (r *runBlocks) read(from, to raft.Index, each func(raft.Block) error) (err error) {
	file, err := r.fs.Open(r.path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	for i := sort.Search(len(r.blocks), func(i int) bool { return r.blocks[i].next > from }); from < to; i++ {
		at := r.blocks[i]
		record := make([]byte, at.size)
		_, err := zeroingFile{file}.ReadAt(record, int64(at.offset))
		b, invalid := persistentlog.OpenBlock(record)
		if err := errors.Join(err, invalid); err != nil {
			return fmt.Errorf("seglog: %s: offset %d: %w", r.path, at.offset, err)
		}
		if err := each(b.Clip(from, to)); err != nil {
			return err
		}
		from = at.next
	}
	return nil
}

// addRecord replays an item of a save or a checkpoint that adds no entries.
func (g *groupRemains) addRecord(it batchItem) error {
	switch it.kind {
	case itemEmptyUpdate:
		_, err := it.decodeUint64s(0)
		return err
	case itemCommit, itemCompact:
		v, err := it.decodeUint64s(1)
		if err != nil {
			return err
		}
		if it.kind == itemCommit {
			g.Commit = raft.Index(v[0])
		} else {
			g.First = raft.Index(v[0])
		}
	case itemGroup:
		v, err := it.decodeUint64s(3)
		if err != nil {
			return err
		}
		g.restart(raft.Index(v[0]), raft.Index(v[1]), raft.Index(v[2]))
	case itemInstalledSnapshot:
		it.kind = itemLocalSnapshot
		if err := loadCheckpointItem(&g.State, it); err != nil {
			return err
		}
		g.restart(g.Snapshot.Index+1, g.Snapshot.Index+1, g.Snapshot.Index)
	default:
		if err := loadCheckpointItem(&g.State, it); err != nil {
			return err
		}
	}
	if len(g.Trail) > 0 {
		g.LastTerm = g.Trail[len(g.Trail)-1].Term
	} else if g.Snapshot.Index+1 >= g.Next {
		g.Next, g.LastTerm = g.Snapshot.Index+1, g.Snapshot.Term
	}
	return nil
}

// restart gives the log bounds that depend on no earlier save.
func (g *groupRemains) restart(first, next, commit raft.Index) {
	g.endTrail()
	g.First, g.Next = first, next
	g.Commit, g.Memberships = commit, nil
	g.gapsAtEnd = g.gapsAtItem
}
