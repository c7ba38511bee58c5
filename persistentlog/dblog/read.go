package dblog

import (
	"bytes"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// readBytesMax is the largest number of bytes requested in one call to Database.Read.
const readBytesMax = 256 << 10

// scanRecords iterates over the records in a key range and checks their keys. The iteration ends after an error.
func (l *Log) scanRecords(keys Range, bytesWanted int) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		for {
			found, err := l.db.Read(keys, max(1, min(bytesWanted, readBytesMax)))
			if err != nil {
				yield(Record{}, fmt.Errorf("dblog: cannot read the database of %s: %w", l.dir, err))
			}
			if err != nil || len(found) == 0 {
				return
			}
			for _, r := range found {
				if len(r.Key) != keyBytes || bytes.Compare(r.Key, keys.From) < 0 || bytes.Compare(r.Key, keys.To) >= 0 {
					yield(Record{}, storedir.Damaged(l.dir, 0, 0, "the database returned key %.64x, which is not a "+
						"valid key in the requested range %x", r.Key, keys))
					return
				}
				if !yield(r, nil) {
					return
				}
				keys.From = append(r.Key[:keyBytes:keyBytes], 0)
			}
		}
	}
}

// metadataOf returns the metadata of a group, or empty metadata if the group does not exist.
func (l *Log) metadataOf(id raft.GroupID) *persistentlog.GroupMetadata {
	if g := l.groups[id]; g != nil {
		return g.meta
	}
	return new(persistentlog.GroupMetadata)
}

// Groups implements persistentlog.PersistentLog.
func (l *Log) Groups() ([]raft.GroupID, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(l.groups)), nil
}

// Load implements persistentlog.PersistentLog.
func (l *Log) Load(id raft.GroupID) (state persistentlog.State, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return state, err
	}
	var last raft.Block
	s := l.metadataOf(id)
	if s.First() < s.Next() {
		if last, err = l.readBlockContaining(id, s.Next()-1); err != nil {
			return state, err
		}
	}
	state = s.State(last)
	state.Hard.Lost = state.Hard.Lost || l.marker.HasLost()
	return state, nil
}

// Blocks implements persistentlog.PersistentLog. It verifies the checksum, the position, the term and the chain hash of
// each block.
func (l *Log) Blocks(id raft.GroupID, from, to raft.Index, maxBytes int) (blocks []raft.Block, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return nil, err
	}
	s := l.metadataOf(id)
	if err := storeKind.CheckRange(id, s.First(), s.Next(), from, to); err != nil {
		return nil, err
	}
	to = min(to, s.Next())
	for r, err := range l.scanRecords(keyRange(kindBlock, id, from, s.Next()), maxBytes) {
		if err != nil {
			return nil, err
		}
		b, err := l.decodeBlock(r, id, from)
		if err != nil {
			return nil, err
		}
		b = b.Clip(from, to)
		if n := len(blocks); n > 0 && b.Chain() != blocks[n-1].ChainAfter() {
			return nil, storedir.Damaged(l.dir, id, from, "the chain hash does not follow from the previous entry")
		}
		blocks = append(blocks, b)
		if from = b.Next(); from == to || b.Size() >= maxBytes {
			return blocks, nil
		}
		maxBytes -= b.Size()
	}
	return nil, l.missingEntryError(id, from)
}

// readBlockContaining returns the whole stored block that contains the given index.
func (l *Log) readBlockContaining(id raft.GroupID, index raft.Index) (raft.Block, error) {
	for r, err := range l.scanRecords(keyRange(kindBlock, id, index, l.metadataOf(id).Next()), 1) {
		if err != nil {
			return raft.Block{}, err
		}
		return l.decodeBlock(r, id, index)
	}
	return raft.Block{}, l.missingEntryError(id, index)
}

// decodeBlock decodes a block record and checks that it contains the given index.
func (l *Log) decodeBlock(r Record, id raft.GroupID, index raft.Index) (raft.Block, error) {
	b, err := raft.ParseBlock(r.Value)
	switch s := l.metadataOf(id); {
	case err != nil:
		return b, storedir.Damaged(l.dir, id, index, "%w", err)
	case b.First() > index || !bytes.Equal(r.Key, makeKey(kindBlock, b.Group(), b.Next()-1)):
		return b, l.missingEntryError(id, index)
	case b.Term() != s.TermAt(index) || b.Term() != s.TermAt(b.Next()-1):
		return b, storedir.Damaged(l.dir, id, index, "the database still contains a block from term %d that should "+
			"have been overwritten", b.Term())
	}
	return b, nil
}

func (l *Log) missingEntryError(id raft.GroupID, index raft.Index) error {
	return storedir.Damaged(l.dir, id, index, "the entry is missing from the database")
}
