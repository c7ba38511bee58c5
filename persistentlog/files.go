package persistentlog

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/oarlock/oarlock/raft"
)

// Files stores snapshots as files, with a subdirectory for each group. It implements Snapshots and Records. All
// methods may be called from any goroutine.
type Files struct {
	fs FS
	// dir appears in error messages. It is empty if FilesOptions.FS is set.
	dir        string
	pieceBytes int64
	syncBytes  int64

	mu             sync.Mutex
	writers        map[snapshotKey]bool // the snapshots that have an open writer
	openReaders    map[string]int       // the number of open readers, by file name
	pendingRemoval map[string]bool      // the files to remove when their last reader closes

	recordLocks [16]sync.Mutex // serialize access to record files; the group id selects the lock
	packs       sync.Map       // the cached record packs: maps the id from packGroup to *pack
}

var _ Snapshots = (*Files)(nil)

type snapshotKey struct {
	group raft.GroupID
	index raft.Index
}

// FilesOptions configures Files. Fields left at zero use their defaults.
type FilesOptions struct {
	// FS, if set, is used instead of the directory passed to OpenFiles. Default: the operating system's file system.
	FS FS
	// PieceBytes is the number of snapshot bytes covered by each checksum. Default: 256 KiB. It affects only new
	// snapshots.
	PieceBytes int
	// SyncBytes is how many bytes of a snapshot are written between flushes to disk. Regular flushes prevent a snapshot
	// from delaying the log's syncs for long. Default: 4 MiB.
	SyncBytes int
	// Logger receives warnings about the permissions of the directory. Default: nil, which logs nothing.
	Logger *slog.Logger
}

// Validate returns an error that describes the first invalid setting.
func (o FilesOptions) Validate() error {
	if o.PieceBytes != 0 && (o.PieceBytes < pieceBytesMin || o.PieceBytes > pieceBytesMax) {
		return fmt.Errorf("persistentlog: FilesOptions.PieceBytes is %d, must be between %d and %d", o.PieceBytes, pieceBytesMin, pieceBytesMax)
	}
	if o.SyncBytes < 0 {
		return fmt.Errorf("persistentlog: FilesOptions.SyncBytes is %d, but must not be negative", o.SyncBytes)
	}
	return nil
}

// ErrNoSnapshot means that there is no such committed snapshot. It matches fs.ErrNotExist too.
var ErrNoSnapshot = fmt.Errorf("persistentlog: no such snapshot: %w", fs.ErrNotExist)

// OpenFiles opens a snapshot directory, creating it if necessary, and removes incomplete snapshots left by a crash. The
// error matches ErrInUse if this or another process already has the directory open.
func OpenFiles(dir string, options FilesOptions) (*Files, error) {
	if err := options.Validate(); err != nil {
		return nil, err
	}
	f := &Files{
		fs: options.FS, pieceBytes: int64(cmp.Or(options.PieceBytes, 256<<10)), syncBytes: int64(cmp.Or(options.SyncBytes, 4<<20)),
		writers: make(map[snapshotKey]bool), openReaders: make(map[string]int), pendingRemoval: make(map[string]bool),
	}
	if f.fs == nil {
		disk, err := openDisk(dir, cmp.Or(options.Logger, slog.New(slog.DiscardHandler)))
		if err != nil {
			return nil, fmt.Errorf("persistentlog: cannot open snapshots in %s: %w", dir, err)
		}
		f.fs, f.dir = disk, dir
	}
	if err := f.removeLeftovers(); err != nil {
		return nil, errors.Join(err, f.fs.Close())
	}
	return f, nil
}

// Close closes the directory. Close all readers and writers first.
func (f *Files) Close() error { return f.fs.Close() }

// A file name consists of the snapshot's index, a number that is unique within the group, and one of these suffixes. A
// new file therefore never replaces a file that is being read.
const (
	suffixLocal     = ".tmp"      // a snapshot that this server is taking
	suffixTransfer  = ".partial"  // a snapshot that is being transferred from another server
	suffixCommitted = ".snapshot" // a committed snapshot
)

func groupDir(group raft.GroupID) string { return fmt.Sprintf("%016x", uint64(group)) }

func fileName(group raft.GroupID, index raft.Index, number uint64, suffix string) string {
	return fmt.Sprintf("%s/%016x-%08x%s", groupDir(group), uint64(index), number, suffix)
}

// snapshotFile describes a file in a group's directory. meta and layout are zero until loadHeader has read them.
type snapshotFile struct {
	name   string
	index  raft.Index
	number uint64
	suffix string

	meta   raft.SnapshotMeta
	layout fileLayout
}

func parseFileName(dir, name string) (snapshotFile, bool) {
	base, suffix := name, ""
	if dot := strings.IndexByte(name, '.'); dot >= 0 {
		base, suffix = name[:dot], name[dot:]
	}
	first, second, _ := strings.Cut(base, "-")
	index, err := strconv.ParseUint(first, 16, 64)
	number, err2 := strconv.ParseUint(second, 16, 64)
	known := suffix == suffixLocal || suffix == suffixTransfer || suffix == suffixCommitted
	s := snapshotFile{name: dir + "/" + name, index: raft.Index(index), number: number, suffix: suffix}
	return s, err == nil && err2 == nil && len(first) == 16 && known
}

// listFiles returns a group's snapshot files, newest first, without opening them. It omits files that are waiting for
// removal.
func (f *Files) listFiles(group raft.GroupID) ([]snapshotFile, error) {
	dir := groupDir(group)
	names, err := f.fs.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, f.wrapError("list", dir, err)
	}
	var found []snapshotFile
	for _, name := range names {
		if s, ok := parseFileName(dir, name); ok && !f.pendingRemoval[s.name] {
			found = append(found, s)
		}
	}
	slices.SortFunc(found, func(a, b snapshotFile) int {
		return cmp.Or(cmp.Compare(b.index, a.index), cmp.Compare(b.number, a.number))
	})
	return found, nil
}

// loadHeader reads the file's header into s. It checks that the header matches the file's name and, for a committed
// snapshot, that the file has the expected length.
func (f *Files) loadHeader(s *snapshotFile, group raft.GroupID) (err error) {
	file, err := f.fs.Open(s.name, false)
	if err != nil {
		return f.wrapError("open", s.name, err)
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	s.meta, s.layout, err = readHeader(file)
	if err != nil {
		return f.wrapError("read the header of", s.name, err)
	}
	if s.meta.Group != group || s.meta.Index != s.index {
		return f.wrapError("read the header of", s.name, fmt.Errorf("%w: the header specifies group %d, index %d, which "+
			"does not match the file's path", ErrDamaged, s.meta.Group, s.meta.Index))
	}
	if s.suffix != suffixCommitted {
		return nil
	}
	size, err := file.Size()
	if err == nil && size != s.layout.fileSize(s.meta.Size) {
		err = fmt.Errorf("%w: the file has %d bytes instead of %d", ErrDamaged, size, s.layout.fileSize(s.meta.Size))
	}
	if err != nil {
		return f.wrapError("check the length of", s.name, err)
	}
	return nil
}

// findCommitted returns the newest committed file of a snapshot.
func (f *Files) findCommitted(meta raft.SnapshotMeta) (snapshotFile, error) {
	files, err := f.listFiles(meta.Group)
	if err != nil {
		return snapshotFile{}, err
	}
	var damaged error
	for _, s := range files {
		if s.suffix != suffixCommitted || s.index != meta.Index {
			continue
		}
		if err := f.loadHeader(&s, meta.Group); err != nil {
			damaged = errors.Join(damaged, err)
			continue
		}
		if s.meta.Same(meta) {
			return s, nil
		}
	}
	// A file with the right index and an unreadable header may be the requested snapshot, so report it as damaged
	// rather than missing.
	if damaged != nil {
		return snapshotFile{}, damaged
	}
	return snapshotFile{}, fmt.Errorf("%w: group %d, index %d, %d bytes", ErrNoSnapshot, meta.Group, meta.Index, meta.Size)
}

// List returns a group's committed snapshots, newest first. Unreadable snapshots are omitted and reported in the error.
func (f *Files) List(group raft.GroupID) ([]raft.SnapshotMeta, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	files, err := f.listFiles(group)
	if err != nil {
		return nil, err
	}
	var metas []raft.SnapshotMeta
	var damaged []error
	for _, s := range files {
		if s.suffix != suffixCommitted {
			continue
		}
		if err := f.loadHeader(&s, group); err != nil {
			damaged = append(damaged, err)
			continue
		}
		if !slices.ContainsFunc(metas, s.meta.Same) {
			metas = append(metas, s.meta)
		}
	}
	return metas, errors.Join(damaged...)
}

// Remove deletes a snapshot's files. If a file is open for reading, deletion is deferred until it is closed. A file
// that is still being written is not deleted.
//
// If meta is a sync point (see SnapshotMeta.IsSyncPoint), it has no file. Remove then deletes the files up to meta.Index
// that List does not return: unfinished transfers, and files with a damaged header.
func (f *Files) Remove(meta raft.SnapshotMeta) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if meta.IsSyncPoint() {
		return f.removeUnlisted(meta)
	}
	return f.removeExcept(meta, "")
}

func (f *Files) removeUnlisted(point raft.SnapshotMeta) error {
	files, err := f.listFiles(point.Group)
	for _, s := range files {
		if s.index > point.Index || f.writers[snapshotKey{point.Group, s.index}] {
			continue
		}
		if s.suffix == suffixTransfer || s.suffix == suffixCommitted && errors.Is(f.loadHeader(&s, point.Group), ErrDamaged) {
			err = errors.Join(err, f.removeFile(s.name))
		}
	}
	return err
}

// removeExcept deletes all files of a snapshot except the one named keep. It also deletes files with the same index
// whose header is damaged.
func (f *Files) removeExcept(meta raft.SnapshotMeta, keep string) error {
	files, err := f.listFiles(meta.Group)
	if err != nil {
		return err
	}
	var failed []error
	for _, s := range files {
		written := s.suffix != suffixCommitted && f.writers[snapshotKey{meta.Group, s.index}]
		if s.index != meta.Index || s.name == keep || written || s.suffix == suffixLocal {
			continue
		}
		switch err := f.loadHeader(&s, meta.Group); {
		case s.meta.Same(meta), s.meta.IsZero() && errors.Is(err, ErrDamaged):
			// A file with a damaged header can never be opened, so it is removed along with the snapshot.
			failed = append(failed, f.removeFile(s.name))
		case err != nil && !errors.Is(err, ErrDamaged):
			failed = append(failed, err)
		}
	}
	return errors.Join(failed...)
}

func (f *Files) removeFile(name string) error {
	if f.openReaders[name] > 0 {
		f.pendingRemoval[name] = true
		return nil
	}
	if err := f.fs.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return f.wrapError("remove", name, err)
	}
	return nil
}

func (f *Files) releaseReader(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.openReaders[name]--
	if f.openReaders[name] > 0 {
		return nil
	}
	delete(f.openReaders, name)
	if !f.pendingRemoval[name] {
		return nil
	}
	delete(f.pendingRemoval, name)
	return f.removeFile(name)
}

// removeLeftovers deletes the files that a crash left behind and that cannot be resumed: unfinished local snapshots,
// and transfers with a damaged header. It runs before any reader or writer exists.
func (f *Files) removeLeftovers() error {
	dirs, err := f.fs.List(".")
	if err != nil {
		return f.wrapError("list", ".", err)
	}
	for _, dir := range dirs {
		group, err := strconv.ParseUint(dir, 16, 64)
		if err != nil || dir != groupDir(raft.GroupID(group)) {
			continue // This entry is not a group directory.
		}
		files, err := f.listFiles(raft.GroupID(group))
		if err != nil {
			return err
		}
		for _, s := range files {
			useless := s.suffix == suffixLocal
			if s.suffix == suffixTransfer {
				useless = errors.Is(f.loadHeader(&s, raft.GroupID(group)), ErrDamaged)
			}
			if !useless {
				continue
			}
			if err := f.removeFile(s.name); err != nil {
				return err
			}
		}
	}
	return nil
}

// wrapError adds the operation and the file's full path to err, so that an operator can find the file.
func (f *Files) wrapError(what, name string, err error) error {
	return fmt.Errorf("persistentlog: cannot %s snapshot file %s: %w", what, filepath.Join(f.dir, name), err)
}
