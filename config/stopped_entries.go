package config

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// stoppedReadBytes is how much of a log is in memory while it is read.
const stoppedReadBytes = 1 << 20

// First returns the index of the first entry still in the log, or Last + 1 if the log is empty.
func (s *Stopped) First() (raft.Index, error) {
	loaded, err := s.log.Load(raft.DefaultGroup)
	return loaded.First, s.named(err)
}

// Blocks passes the blocks of log entries in the range [from, to) to the callback, one at a time and in order. It
// verifies that every block has a correct checksum and follows on from the previous block. Blocks stops if the callback
// returns an error.
func (s *Stopped) Blocks(from, to raft.Index, each func(raft.Block) error) error {
	var chain uint64
	var term raft.Term
	for next := from; next < to; {
		blocks, err := s.log.Blocks(raft.DefaultGroup, next, to, stoppedReadBytes)
		if err != nil {
			return s.named(err)
		}
		for _, b := range blocks {
			if next > from && (b.Chain() != chain || b.Term() < term) || b.First() != next {
				return fmt.Errorf("config: the log of %s: %w: entry %d does not follow on from the previous entry",
					s.Dir, persistentlog.ErrDamaged, b.First())
			}
			if err := each(b); err != nil {
				return err
			}
			next, term, chain = b.Next(), b.Term(), b.ChainAfter()
		}
	}
	return nil
}

// Snapshots returns the server's snapshots, newest first. The error lists any snapshots whose metadata is damaged.
func (s *Stopped) Snapshots() ([]raft.SnapshotMeta, error) {
	return s.snapshots.List(raft.DefaultGroup)
}

// VerifySnapshot reads a snapshot completely, and returns an error that matches persistentlog.ErrDamaged if a checksum is
// wrong.
func (s *Stopped) VerifySnapshot(meta raft.SnapshotMeta) error {
	file, err := s.snapshots.Open(meta, 0)
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, file)
	return errors.Join(err, file.Close())
}

// named makes an error about the copy of the log one about the log.
func (s *Stopped) named(err error) error {
	if err == nil || s.copied == "" || !strings.Contains(err.Error(), s.copied) {
		return err
	}
	return &copyError{err: err, copied: s.copied, dir: s.Dir}
}

type copyError struct {
	err         error
	copied, dir string
}

func (e *copyError) Error() string { return strings.ReplaceAll(e.err.Error(), e.copied, e.dir) }

func (e *copyError) Unwrap() error { return e.err }
