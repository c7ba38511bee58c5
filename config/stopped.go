package config

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/oarlock/oarlock/backup"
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
	// LastTerm and Last are the term and the index of the last log entry. Commit is the last commit index known to the
	// server.
	LastTerm     raft.Term
	Last, Commit raft.Index
	// Lost reports whether the store has lost entries that the server had acknowledged.
	Lost bool
	// Members are the cluster's members, as known to the server when it stopped.
	Members []raft.Member

	copied    string // the copy of the log
	log       persistentlog.PersistentLog
	snapshots *persistentlog.Files
	held      []io.Closer
}

// OpenStopped opens a data directory and copies its log into a new subdirectory of scratch, which must have enough free
// space. The caller must call Close. The error matches persistentlog.ErrInUse if the server is running.
func OpenStopped(dir, scratch string) (_ *Stopped, err error) {
	found, there, err := storeIn(dir)
	if err != nil {
		return nil, err
	}
	if !there {
		return nil, fmt.Errorf("config: %w: %s holds no log", persistentlog.ErrNotFormatted, dir)
	}
	if found.kind == "" {
		return nil, fmt.Errorf("config: %s: %w: its first line has an unknown format",
			filepath.Join(dir, logName, identityName), persistentlog.ErrDamaged)
	}
	if err := Default().checkDatabase(dir, found); err != nil {
		return nil, err
	}
	s := &Stopped{Dir: dir}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	for _, name := range []string{logName, snapshotsName} {
		if _, err := os.Lstat(filepath.Join(dir, name, "LOCK")); errors.Is(err, fs.ErrNotExist) {
			continue // no server has opened it, and holding it would make the file
		}
		held, err := persistentlog.Hold(filepath.Join(dir, name))
		if errors.Is(err, syscall.EROFS) {
			continue // nor can one run on a file system that is read only
		}
		if err != nil {
			return nil, err
		}
		s.held = append(s.held, held)
	}
	if s.copied, err = os.MkdirTemp(scratch, "oarlock-recover-"); err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	if err := copyLog(filepath.Join(dir, logName), filepath.Join(s.copied, logName)); err != nil {
		return nil, err
	}
	c := Default()
	m := Member{ID: found.server, Data: s.copied}
	log, err := c.openLog(m, found.kind, slog.New(slog.DiscardHandler))
	if err != nil { // log is then an interface with a nil pointer
		return nil, fmt.Errorf("config: the log of %s: %w", dir, s.named(err))
	}
	s.log = log
	options := persistentlog.FilesOptions{FS: readOnly(filepath.Join(dir, snapshotsName))}
	if s.snapshots, err = persistentlog.OpenFiles("", options); err != nil {
		return nil, err
	}
	return s, s.look()
}

// look reads what the log says of its end.
func (s *Stopped) look() (err error) {
	if s.Identity, err = s.log.Identity(); err != nil {
		return err
	}
	loaded, err := s.log.Load(raft.DefaultGroup)
	if err != nil {
		return s.named(err)
	}
	s.Last, s.Commit, s.Lost = loaded.Next-1, max(loaded.Commit, loaded.Snapshot.Index), loaded.Hard.Lost
	s.LastTerm = loaded.Snapshot.Term
	if len(loaded.Trail) > 0 {
		s.LastTerm = loaded.Trail[len(loaded.Trail)-1].Term
	}
	m := loaded.Birth.Membership
	if !loaded.Snapshot.IsZero() {
		m = loaded.Snapshot.Membership
	}
	for _, b := range loaded.Memberships {
		for body := range b.Entries() {
			if m, err = wire.DecodeMembership(body); err != nil {
				return fmt.Errorf("config: %s: entry %d: %w", s.Dir, b.First(), err)
			}
		}
	}
	s.Members = m.Members()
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
	return server.Salvage(s.log, s.snapshots, raft.DefaultGroup, to)
}

// Close removes the temporary copy of the log that was made for reading. Afterwards you can restart the server.
func (s *Stopped) Close() (err error) {
	if s.log != nil {
		err = s.log.Close()
	}
	if s.snapshots != nil {
		err = errors.Join(err, s.snapshots.Close())
	}
	if s.copied != "" {
		err = errors.Join(err, os.RemoveAll(s.copied))
	}
	for _, held := range s.held {
		err = errors.Join(err, held.Close())
	}
	s.log, s.snapshots, s.copied, s.held = nil, nil, "", nil
	return err
}

// copyLog copies the files of a log, without those that have no content: its reserve, and what is prepared for later.
func copyLog(from, to string) error {
	return filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return fmt.Errorf("config: %w", err)
		}
		inside, err := filepath.Rel(from, path)
		if err != nil {
			return fmt.Errorf("config: %w", err)
		}
		name, target := entry.Name(), filepath.Join(to, inside)
		switch {
		case entry.IsDir():
			err = os.MkdirAll(target, 0o700)
		case !entry.Type().IsRegular(), name == "LOCK", strings.HasPrefix(name, "reserve"),
			strings.HasSuffix(name, ".spare"), strings.HasPrefix(name, "wal-spare"):
		default:
			err = copyFile(path, target)
		}
		return err
	})
}

func copyFile(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	defer source.Close() //nolint:errcheck // it was only read from
	target, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	_, err = io.Copy(target, source)
	if err = errors.Join(err, target.Close()); err != nil {
		return fmt.Errorf("config: cannot make a temporary copy of the log: %w", err)
	}
	return nil
}

// readOnly is a directory of snapshots in which nothing can be changed. Unfinished files are not shown, because they
// would be removed.
type readOnly string

var errReadOnly = errors.New("config: the files of a stopped server are read-only")

func (d readOnly) List(dir string) (names []string, err error) {
	entries, err := os.ReadDir(filepath.Join(string(d), dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, entry := range entries {
		if entry.IsDir() || strings.HasSuffix(entry.Name(), ".snapshot") {
			names = append(names, entry.Name())
		}
	}
	return names, err
}

func (d readOnly) Open(name string, write bool) (persistentlog.File, error) {
	if write {
		return nil, errReadOnly
	}
	file, err := os.Open(filepath.Join(string(d), name))
	if err != nil {
		return nil, err
	}
	return readOnlyFile{file}, nil
}

func (readOnly) Mkdir(string) error                        { return errReadOnly }
func (readOnly) Create(string) (persistentlog.File, error) { return nil, errReadOnly }
func (readOnly) Rename(string, string) error               { return errReadOnly }
func (readOnly) Remove(string) error                       { return errReadOnly }
func (readOnly) SyncDir(string) error                      { return errReadOnly }
func (readOnly) Close() error                              { return nil }

type readOnlyFile struct{ *os.File }

func (f readOnlyFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}
