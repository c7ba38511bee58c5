// Package offline works on data that no running server has open: the data directory of a stopped server, and backup files.
package offline

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Stopped is the data directory of a stopped server, open for reading. No file in it is changed: the log is read from
// a copy.
type Stopped struct {
	persistentlog.Identity
	// Dir is the data directory.
	Dir string
	// Group is the group that the other fields and the methods describe. Groups lists all groups in the store.
	Group  raft.GroupID
	Groups []raft.GroupID
	// LastTerm and Last are the term and the index of the last log entry. Commit is the last commit index known to the
	// server.
	LastTerm     raft.Term
	Last, Commit raft.Index
	// Lost reports whether the store has lost entries that the server had acknowledged.
	Lost bool
	// Quarantined reports whether the replica was quarantined when the server stopped. Its log is right, but its
	// snapshots may contain a wrong state.
	Quarantined bool
	// SyncPoint, if not zero, is the index up to which the state is in the state machine's own storage instead of a
	// snapshot. NeedsSnapshot is true if the application must therefore take a snapshot before Backup can work.
	SyncPoint     raft.Index
	NeedsSnapshot bool
	// Members are the cluster's members, as known to the server when it stopped.
	Members []raft.Member
	// History identifies the group's bootstrap record, as in server.GroupStatus. Logs of different histories cannot be
	// compared.
	History string

	snapshotIndex raft.Index // the snapshot file at which Backup begins, unless it is damaged; 0 if there is none
	findings      wire.CheckRecord
	stored        storedir.GroupRemains
	refusal       error
	damage        []string
	forgotten     []raft.GroupID // those of Groups of which the log has lost every save

	scan      func() (*storedir.Remains, error) // reads the original log tolerantly, once for all groups
	copyDir   string                            // the temporary directory with the copy of the log
	log       persistentlog.PersistentLog
	snapshots *persistentlog.Files
	locks     []io.Closer
	shared    bool // set by OfGroup: another Stopped owns the resources above, and closes them
}

// Open opens one group of a data directory, and copies the log into a new subdirectory of scratch. Opening a log may
// modify its files, so only the copy is opened.
func Open(dir datadir.Dir, scratch string, group raft.GroupID, logs node.LogSpec) (_ *Stopped, err error) {
	found, err := dir.Store()
	switch {
	case err != nil:
		return nil, err
	case !found.Exists:
		return nil, fmt.Errorf("%w: %s holds no log", persistentlog.ErrNotFormatted, dir)
	case found.Kind == "":
		return nil, fmt.Errorf("%s: %w: its first line has an unknown format", dir.IdentityFile(), persistentlog.ErrDamaged)
	}
	driver, err := logs.Driver(found.Kind, dir)
	if err != nil {
		return nil, err
	}
	s := &Stopped{Dir: string(dir), Group: group}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	if s.locks, err = dir.Lock(); err != nil {
		return nil, err
	}
	if s.copyDir, err = os.MkdirTemp(scratch, "oarlock-recover-"); err != nil {
		return nil, err
	}
	s.copyDir = filepath.Clean(s.copyDir) // Clean the path as the log does, so that withOriginalPath finds it in errors.
	if err := dir.CopyLog(datadir.Dir(s.copyDir)); err != nil {
		return nil, err
	}
	log, err := driver.Open(datadir.Dir(s.copyDir).Log(), slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, fmt.Errorf("the log of %s: %w", dir, s.withOriginalPath(err))
	}
	s.log = log
	s.prepareScan(found.Kind)
	if s.snapshots, err = persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: dir.ReadOnlySnapshots()}); err != nil {
		return nil, err
	}
	if err := s.loadState(); err != nil {
		return nil, err
	}
	return s, nil
}

// OfGroup returns another group of the same directory. The result shares the copy of the log, so it is valid until s
// is closed, and needs no Close.
func (s *Stopped) OfGroup(group raft.GroupID) (*Stopped, error) {
	view := &Stopped{
		Identity: s.Identity, Dir: s.Dir, Group: group, Groups: s.Groups, copyDir: s.copyDir, log: s.log, snapshots: s.snapshots, shared: true,
		refusal: s.refusal, scan: s.scan, forgotten: s.forgotten,
	}
	return view, view.loadGroup()
}

// loadState sets the exported fields from the log.
func (s *Stopped) loadState() (err error) {
	if s.Identity, err = s.log.Identity(); err != nil {
		return err
	}
	if s.Groups, err = s.log.Groups(); err != nil {
		return s.withOriginalPath(err)
	}
	return s.loadGroup()
}

func (s *Stopped) loadGroup() error {
	isUnlisted := s.Group != raft.DefaultGroup && !slices.Contains(s.Groups, s.Group)
	if isUnlisted && s.refusal == nil && !s.hasForgottenGroup() { // Damage can hide a group.
		return fmt.Errorf("%w: %s has no group %d; its groups are %v", server.ErrNoGroup, s.Dir, s.Group, s.Groups)
	}
	err := s.loadLog()
	if err != nil {
		return err
	}
	loaded := s.stored.State
	if loaded.Snapshot.IsErased() {
		return fmt.Errorf("%w: %s has erased its replica of group %d", server.ErrNoGroup, s.Dir, s.Group)
	}
	s.Last, s.Commit, s.Lost = loaded.Next-1, max(loaded.Commit, loaded.Snapshot.Index), loaded.Hard.Lost
	s.LastTerm = s.stored.LastTerm
	if loaded.Birth.Complete {
		s.History = wire.HistoryText(wire.HistoryOf(loaded.Birth))
	}
	m := loaded.Birth.Membership
	if !loaded.Snapshot.IsZero() {
		m = loaded.Snapshot.Membership
	}
	for _, b := range loaded.Memberships {
		for body := range b.Entries() {
			if m, err = wire.DecodeMembership(body); err != nil {
				return fmt.Errorf("%s: entry %d: %w", s.Dir, b.First(), err)
			}
		}
	}
	s.Members = m.Members()
	if loaded.Snapshot.IsSyncPoint() {
		s.SyncPoint = loaded.Snapshot.Index
	}
	if s.refusal != nil {
		s.extendToSnapshot()
		return s.loadQuarantine()
	}
	files, unusable := apply.SalvageSnapshots(s.log, s.snapshots, s.Group, loaded) // Backup reports the unusable files.
	if len(files) > 0 {
		s.snapshotIndex = files[0].Index
	}
	s.NeedsSnapshot = s.SyncPoint != 0 && loaded.First > 1 && len(files) == 0 && unusable == nil
	return s.loadQuarantine()
}

// loadQuarantine sets Quarantined. As on a running server, a damaged record counts as a quarantine.
func (s *Stopped) loadQuarantine() error {
	var findings wire.CheckRecord
	switch value, err := s.snapshots.ReadRecord(s.Group, wire.CheckRecordName); {
	case errors.Is(err, persistentlog.ErrNoRecord):
	case errors.Is(err, persistentlog.ErrDamaged):
		s.Quarantined = true
	case err != nil:
		return fmt.Errorf("%s: %w", s.Dir, err)
	case wire.DecodeClientValue(value, &findings) != nil:
		s.Quarantined = true
	case findings.Store == s.Store || s.Store.IsZero():
		s.Quarantined, s.findings = findings.Quarantine != 0, findings
	}
	return nil
}

// NewerThan reports whether this log is newer than the other one. As in an election, it compares the terms of the last
// entries first, and then their indexes.
func (s *Stopped) NewerThan(o *Stopped) bool {
	return s.LastTerm > o.LastTerm || s.LastTerm == o.LastTerm && s.Last > o.Last
}

// Backup writes a backup that contains the server's state and its whole log, including entries that may not be
// committed.
func (s *Stopped) Backup(to io.Writer) (backup.Info, error) {
	return server.Salvage(s.log, s.snapshots, s.Group, to)
}

// Close removes the temporary copy of the log that was made for reading. Afterwards you can restart the server.
func (s *Stopped) Close() (err error) {
	if s.shared {
		return nil
	}
	if s.log != nil {
		err = s.log.Close()
	}
	if s.snapshots != nil {
		err = errors.Join(err, s.snapshots.Close())
	}
	if s.copyDir != "" {
		err = errors.Join(err, os.RemoveAll(s.copyDir))
	}
	for _, lock := range s.locks {
		err = errors.Join(err, lock.Close())
	}
	s.log, s.snapshots, s.copyDir, s.locks = nil, nil, "", nil
	return err
}

// readBytesMax limits how much of the log Blocks holds in memory.
const readBytesMax = 1 << 20

// First returns the index of the first entry still in the log, or Last + 1 if the log is empty.
func (s *Stopped) First() (raft.Index, error) {
	return s.stored.First, nil
}

// Blocks passes the blocks of log entries in the range [from, to) to the callback, one at a time and in order. It
// verifies that every block has a correct checksum and follows on from the previous block. Blocks stops if the callback
// returns an error.
func (s *Stopped) Blocks(from, to raft.Index, each func(raft.Block) error) error {
	var chain uint64
	var term raft.Term
	for next := from; next < to; {
		blocks, err := s.log.Blocks(s.Group, next, to, readBytesMax)
		if err != nil {
			return s.withOriginalPath(err)
		}
		for _, b := range blocks {
			if next > from && (b.Chain() != chain || b.Term() < term) || b.First() != next {
				return fmt.Errorf("the log of %s: %w: entry %d does not follow on from the previous entry",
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
	return s.snapshots.List(s.Group)
}

// VerifySnapshot reads a snapshot completely, and returns an error that matches persistentlog.ErrDamaged if a checksum is
// wrong.
func (s *Stopped) VerifySnapshot(meta raft.SnapshotMeta) error {
	return s.copySnapshot(io.Discard, meta)
}

func (s *Stopped) copySnapshot(to io.Writer, meta raft.SnapshotMeta) error {
	file, err := s.snapshots.Open(meta, 0)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, file)
	return errors.Join(err, file.Close())
}

// withOriginalPath replaces the path of the temporary copy in an error message by the path of the data directory.
func (s *Stopped) withOriginalPath(err error) error {
	if err == nil || s.copyDir == "" {
		return err
	}
	return &originalPathError{err: err, copied: s.copyDir, dir: s.Dir}
}

type originalPathError struct {
	err         error
	copied, dir string
}

func (e *originalPathError) Error() string { return strings.ReplaceAll(e.err.Error(), e.copied, e.dir) }

func (e *originalPathError) Unwrap() error { return e.err }

// Running returns the Members that still answer as servers of this cluster, with or without TLS. It takes a few seconds
// at most, and needs no certificate. It does not find servers that cannot be reached from this machine.
func (s *Stopped) Running(ctx context.Context) (running []raft.Member) {
	return runningMembers(ctx, s.Cluster, s.Members)
}

func runningMembers(ctx context.Context, cluster raft.ClusterID, members []raft.Member) (running []raft.Member) {
	answers := make([]bool, len(members))
	network := new(node.TCP)
	defer network.CancelLookups()
	var probes sync.WaitGroup
	for i, m := range members {
		probes.Go(func() {
			// A data directory does not record whether its cluster uses TLS, so the probe tries both.
			answers[i] = node.ServesCluster(ctx, network, m.Address, cluster, true) ||
				node.ServesCluster(ctx, network, m.Address, cluster, false)
		})
	}
	probes.Wait()
	for i, m := range members {
		if answers[i] {
			running = append(running, m)
		}
	}
	return running
}

// StoredGroups returns the groups that are in any of the stores, in ascending order.
func StoredGroups(stopped []*Stopped) (groups []raft.GroupID) {
	for _, s := range stopped {
		groups = append(groups, s.Groups...)
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}
