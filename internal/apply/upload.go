package apply

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// uploadState tracks a backup that arrives in log entries for a rollback (design/backups.md#rollbacks). The backup's
// bytes exist only in the log. No snapshot is taken while the upload is open, so a log that contains the last part also
// contains the first.
type uploadState struct {
	wire.Upload                // the replicated part of the state
	openID       atomic.Uint64 // a copy of ID for the event loop
	lastRollback atomic.Uint64 // the latest entry that replaced the state in this process run
	// dropped is what that entry's backup has lost, by field. It is stored before lastRollback.
	dropped atomic.Pointer[map[string]uint64]
	history historyReader // reads the uploaded parts again
	pin     logPin
}

// historyReader reads a range of executed entries again. Each call to next returns the following block.
type historyReader func(from, to raft.Index) (next func() (raft.Block, error))

// logHistory returns a historyReader for a group's log. The reader fails once ctx is cancelled.
func logHistory(ctx context.Context, log persistentlog.PersistentLog, group raft.GroupID) historyReader {
	return func(from, to raft.Index) func() (raft.Block, error) {
		var blocks []raft.Block
		return func() (b raft.Block, err error) {
			if ctx.Err() != nil {
				return b, context.Cause(ctx)
			}
			if len(blocks) == 0 {
				if blocks, err = log.Blocks(group, from, to, LogReadBytes); err != nil {
					return b, fmt.Errorf("cannot read entries from %d: %w", from, err)
				}
			}
			b, blocks = blocks[0], blocks[1:]
			from = b.Next()
			return b, nil
		}
	}
}

// addPart adds a step to the size and hash of u if the step is the next part. It ignores repeated parts and parts of
// other uploads.
func addPart(u *wire.Upload, b raft.Block, s wire.Rollback) bool {
	if s.Op != wire.RollbackPart || s.Upload != u.ID || s.Offset != u.Bytes || len(s.Data) == 0 {
		return false
	}
	u.Bytes += uint64(len(s.Data))
	u.Hash = raft.ChainNext(u.Hash, b.Term(), b.Kind(), b.Time(), s.Data)
	return true
}

// uploadReader reads the parts of an upload.
type uploadReader struct {
	nextBlock  func() (raft.Block, error)
	want, seen wire.Upload
	part       []byte
}

// newReader returns a reader for the open upload, whose parts are all at or before the entry last.
func (u *uploadState) newReader(last raft.Index) io.Reader {
	return &uploadReader{nextBlock: u.history(raft.Index(u.ID), last+1), want: u.Upload, seen: wire.Upload{ID: u.ID}}
}

// Read implements io.Reader.
func (r *uploadReader) Read(p []byte) (int, error) {
	for len(r.part) == 0 {
		if r.seen.Bytes >= r.want.Bytes {
			if r.seen.Hash != r.want.Hash {
				return 0, fmt.Errorf("%w: the log entries of the backup upload starting at index %d have changed since they were executed", persistentlog.ErrDamaged, r.want.ID)
			}
			return 0, io.EOF
		}
		b, err := r.nextBlock()
		if err != nil {
			return 0, err
		}
		if b.Kind() != raft.KindRollback {
			continue
		}
		for body := range b.Entries() { // a block of this kind has exactly one entry
			s, err := wire.DecodeRollback(body)
			if err != nil {
				return 0, fmt.Errorf("entry %d: %w", b.First(), err)
			}
			if addPart(&r.seen, b, s) {
				r.part = s.Data
			}
		}
	}
	n := copy(p, r.part)
	r.part = r.part[n:]
	return n, nil
}

// checksumWriter computes the size and checksum of a snapshot stream.
type checksumWriter struct {
	bytes    int64
	checksum uint32
}

// Write implements io.Writer.
func (s *checksumWriter) Write(p []byte) (int, error) {
	s.bytes += int64(len(p))
	s.checksum = crc32.Update(s.checksum, crc32.MakeTable(crc32.Castagnoli), p)
	return len(p), nil
}

// logPin keeps a fetched snapshot from replacing the log while the state machine is restored from that log.
type logPin struct {
	mu        sync.Mutex // the event loop takes it, so it is never held during I/O
	held      bool
	installed raft.Index
}

// errSuperseded means that a snapshot has replaced the log, and that the state machine is restored from it next.
var errSuperseded = errors.New("a snapshot from the leader has replaced this server's log")

// acquire pins the log for a state machine that is at index. It returns false if a newer snapshot has already replaced
// the log.
func (p *logPin) acquire(index raft.Index) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held = p.installed <= index
	return p.held
}

func (p *logPin) release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held = false
}

// ReplaceLog calls install, which reports whether it has installed the snapshot at index. If the log is pinned, it does
// nothing and returns false.
func (a *Applier) ReplaceLog(index raft.Index, install func() bool) bool {
	p := &a.upload.pin
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.held && install() {
		p.installed = index
	}
	return !p.held
}
