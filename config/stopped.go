package config

import (
	"context"
	"io"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/raft"
)

// Stopped is one group in the data directory of a stopped server, open for reading. No file in the directory is changed.
//
// Its fields are Identity, Dir, Group, Groups (all groups in the store), LastTerm and Last (the last log entry), Commit, Lost
// (acknowledged entries are missing), Quarantined (its snapshots may contain a wrong state), Members, History, SyncPoint (the
// state is in the storage of a statemachine.DurableSyncer) and NeedsSnapshot (Backup is impossible for lack of a snapshot).
type Stopped offline.Stopped

// OpenStopped opens the default group of a data directory, and copies the log into a new subdirectory of scratch, which
// must have enough free space. Check Stopped.Groups for other groups. The caller must call Close. The error matches
// persistentlog.ErrInUse if the server is running.
func OpenStopped(dir, scratch string) (*Stopped, error) {
	return OpenStoppedGroup(dir, scratch, raft.DefaultGroup)
}

// OpenStoppedGroup is like OpenStopped, for the given group. The error matches server.ErrNoGroup if the store lacks it.
func OpenStoppedGroup(dir, scratch string, group raft.GroupID) (*Stopped, error) {
	s, err := offline.Open(datadir.Dir(dir), scratch, group, Default().logSpec())
	return (*Stopped)(s), err
}

func (s *Stopped) inner() *offline.Stopped { return (*offline.Stopped)(s) }

// OfGroup returns another group of the same directory, without another copy of the log. The result is valid until s is
// closed, and needs no Close. The error matches server.ErrNoGroup if the store lacks the group.
func (s *Stopped) OfGroup(group raft.GroupID) (*Stopped, error) {
	view, err := s.inner().OfGroup(group)
	return (*Stopped)(view), err
}

// NewerThan reports whether this log is newer than the other one. As in an election, it compares the terms of the last
// entries first, and then their indexes.
func (s *Stopped) NewerThan(o *Stopped) bool { return s.inner().NewerThan(o.inner()) }

// Backup writes a backup that contains the server's state and its whole log, including entries that may not be
// committed.
func (s *Stopped) Backup(to io.Writer) (backup.Info, error) { return s.inner().Backup(to) }

// Close removes the temporary copy of the log that was made for reading. Afterwards you can restart the server.
func (s *Stopped) Close() (err error) { return s.inner().Close() }

// First returns the index of the first entry still in the log, or Last + 1 if the log is empty.
func (s *Stopped) First() (raft.Index, error) { return s.inner().First() }

// Blocks passes the blocks of log entries in the range [from, to) to the callback, one at a time and in order. It
// verifies that every block has a correct checksum and follows on from the previous block. Blocks stops if the callback
// returns an error.
func (s *Stopped) Blocks(from, to raft.Index, each func(raft.Block) error) error {
	return s.inner().Blocks(from, to, each)
}

// Snapshots returns the server's snapshots, newest first. The error lists any snapshots whose metadata is damaged.
func (s *Stopped) Snapshots() ([]raft.SnapshotMeta, error) { return s.inner().Snapshots() }

// VerifySnapshot reads a snapshot completely, and returns an error that matches persistentlog.ErrDamaged if a checksum is
// wrong.
func (s *Stopped) VerifySnapshot(meta raft.SnapshotMeta) error { return s.inner().VerifySnapshot(meta) }

// Running returns the Members that still answer as servers of this cluster, with or without TLS. It takes a few seconds
// at most, and needs no certificate. It does not find servers that cannot be reached from this machine.
func (s *Stopped) Running(ctx context.Context) (running []raft.Member) { return s.inner().Running(ctx) }
