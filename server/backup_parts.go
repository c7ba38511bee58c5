package server

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/raft"
)

// SubmitBackupRead reads one chunk of the backup that has the given number, starting at the given offset, and passes
// the chunk to done. Chunks must be read in order, but the most recent chunk may be requested again. An empty chunk
// marks the end of the backup.
func (s *Server) SubmitBackupRead(group raft.GroupID, number, offset uint64, done Completion) {
	s.lendBackupPart(group, number, offset, func(part []byte, err error) { done.Complete(bytes.Clone(part), err) })
}

// lendBackupPart is like SubmitBackupRead, but the part is valid only until use returns. Allocating each part would
// create as much garbage as the state is large, and with a large heap the collector would let all of it accumulate.
func (s *Server) lendBackupPart(group raft.GroupID, number, offset uint64, use func(part []byte, err error)) {
	b := s.backups.lookup(number)
	if b == nil || b.group != group {
		use(nil, fmt.Errorf("%w: backup %d is not open here: the server was restarted, or the backup expired after being idle for %v; "+
			"begin a new backup",
			ErrBackup, number, backupIdleTimeout))
		return
	}
	s.pool.run(func() {
		b.mu.Lock()
		part, err := s.readBackup(b, int64(offset))
		if err == nil {
			use(part, nil)
		}
		b.mu.Unlock()
		if err != nil {
			s.backups.remove(number)
			use(nil, err)
		}
	})
}

// backupBufferWriter is an io.Writer that appends to the buffer of an openBackup.
type backupBufferWriter openBackup

func (b *backupBufferWriter) Write(p []byte) (int, error) {
	b.buffer = append(b.buffer, p...)
	return len(p), nil
}

// readBackup returns the part at offset. The caller holds b.mu.
func (s *Server) readBackup(b *openBackup, offset int64) (part []byte, err error) {
	defer panics.Recover(func() string { return "read a backup" }, &err)
	switch offset {
	case b.offset + int64(b.partBytes):
	case b.offset:
		return b.buffer[:b.partBytes], nil
	default:
		return nil, fmt.Errorf("%w: a backup must be read in order: expected offset %d, got %d",
			ErrMalformed, b.offset+int64(b.partBytes), offset)
	}
	b.buffer, b.offset, b.partBytes = append(b.buffer[:0], b.buffer[b.partBytes:]...), offset, 0
	for len(b.buffer) < backupPartBytes && !b.ended {
		if err := s.extendBackup(b); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrBackup, err)
		}
	}
	if b.partBytes = min(len(b.buffer), backupPartBytes); b.partBytes == 0 {
		b.buffer, b.copyBuffer = nil, nil
		b.fullyRead.Store(true)
	}
	return b.buffer[:b.partBytes], nil
}

// extendBackup appends the next piece of a backup to its buffer: some of the state, some entries, or the trailer.
func (s *Server) extendBackup(b *openBackup) error {
	switch {
	case b.file != nil:
		n, err := io.ReadFull(b.file, b.copyBuffer)
		if _, writeErr := b.writer.Write(b.copyBuffer[:n]); writeErr != nil {
			return writeErr
		}
		if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		err = b.file.Close()
		b.file = nil
		return err
	case b.next <= b.last:
		blocks, err := s.options.Log.Blocks(b.group, b.next, b.last+1, backupPartBytes/4)
		for _, block := range blocks {
			if err = b.writer.WriteBlock(block); err != nil {
				return err
			}
			b.next = block.Next()
		}
		return err
	}
	b.ended = true
	_, err := b.writer.Close()
	return err
}
