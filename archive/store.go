package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/raft"
)

// Store holds the objects of one archive. Names consist of letters, digits, '-' and '.', and are shorter than 230
// bytes.
//
// Several goroutines and several processes call these methods at the same time. A call should return when ctx is done.
// After an error, the archive repeats the call later; it does not assume that a failed Put or Delete had no effect.
type Store interface {
	// Put stores the reader's contents under a name, replacing any object with that name. The object must appear as a whole
	// or not at all, and be durable when Put returns nil. If reading fails, Put returns that error and stores nothing.
	// sizeHint is an estimated upper bound on the object's size.
	Put(ctx context.Context, name string, from io.Reader, sizeHint int64) error
	// Get opens an object. If there is none, the error matches fs.ErrNotExist. After any other failure, the archive opens
	// the object again and skips what it has read. It uses io.Seeker for that, if the result implements it.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// List returns, in any order, the objects whose names begin with prefix. It includes every object that exists during
	// the whole call. If the archive's location, such as its directory, does not exist, the error matches fs.ErrNotExist.
	List(ctx context.Context, prefix string) ([]Object, error)
	// Delete removes an object. Removing a missing object is not an error.
	Delete(ctx context.Context, name string) error
	// Sweep removes partial data left by processes that crashed during Put. If Sweep removes the data of a running Put,
	// that Put must fail.
	Sweep(ctx context.Context) error
	// String names the store in errors and log lines. It must not contain a secret.
	String() string
}

// Object describes one object of a Store.
type Object struct {
	Name  string
	Bytes int64
}

// Directory returns the Store that keeps each object as a file in a directory. The first Put creates the directory, but
// not its parent, so that a missing mount is noticed. Only their owner can read the files.
func Directory(path string) Store { return directory(workdir.Pin(path)) }

// IsDirectory reports whether path is a directory. Callers use it to distinguish an archive from a backup file.
func IsDirectory(path string) bool {
	stat, err := os.Stat(path)
	return err == nil && stat.IsDir()
}

// Expand replaces "{cluster}" in the location of an archive by a cluster id. A restored cluster has a new id, so it
// then gets its own archive without a change to its configuration.
func Expand(location string, cluster raft.ClusterID) string {
	return strings.ReplaceAll(location, "{cluster}", cluster.String())
}

type directory string

const (
	partialSuffix = ".partial"
	// partialIdleMax is how long a partial file may stay unchanged before Sweep assumes that its writer has crashed.
	partialIdleMax = 10 * time.Minute
	// syncBytes is how much data is written between two syncs. One sync of gigabytes would stall a log on the same
	// disk.
	syncBytes = 8 << 20
)

func (d directory) String() string { return string(d) }

func (d directory) located() string { return workdir.Locate(string(d)) }

func (d directory) path(name string) string { return filepath.Join(d.located(), name) }

func (d directory) Put(ctx context.Context, name string, from io.Reader, _ int64) (err error) {
	file, err := d.createPartial(name)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, osfile.IgnoreMissing(os.Remove(workdir.Locate(file.Name()))))
		}
	}()
	if err := errors.Join(copyAndSync(ctx, file, from), file.Close()); err != nil {
		return err
	}
	if err := os.Rename(workdir.Locate(file.Name()), d.path(name)); err != nil {
		return err
	}
	return osfile.SyncDir(d.located())
}

func (d directory) createPartial(name string) (*os.File, error) {
	pattern := "." + name + ".*" + partialSuffix
	file, err := os.CreateTemp(d.located(), pattern)
	if !errors.Is(err, fs.ErrNotExist) {
		return file, err
	}
	if err := os.Mkdir(d.located(), 0o700); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w; mount or create the parent directory", err)
	} else if err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	if err := osfile.SyncDir(filepath.Dir(filepath.Clean(d.located()))); err != nil {
		return nil, err
	}
	return os.CreateTemp(d.located(), pattern)
}

func copyAndSync(ctx context.Context, file *os.File, from io.Reader) error {
	for ctx.Err() == nil {
		n, err := io.Copy(file, io.LimitReader(from, syncBytes))
		if err == nil {
			err = file.Sync()
		}
		if err != nil || n < syncBytes {
			return err
		}
	}
	return context.Cause(ctx)
}

func (d directory) Get(_ context.Context, name string) (io.ReadCloser, error) {
	file, err := os.Open(d.path(name))
	if err != nil {
		return nil, err
	}
	return file, nil
}

func (d directory) List(_ context.Context, prefix string) (objects []Object, err error) {
	err = d.eachFile(prefix, func(file fs.FileInfo) error {
		switch {
		case strings.HasPrefix(file.Name(), "."), file.Name() == "lost+found":
		case file.IsDir(): // not an object, but it shows that the directory has another use
			objects = append(objects, Object{Name: file.Name() + "/"})
		default:
			objects = append(objects, Object{Name: file.Name(), Bytes: file.Size()})
		}
		return nil
	})
	return objects, err
}

func (d directory) eachFile(prefix string, use func(fs.FileInfo) error) error {
	entries, err := os.ReadDir(d.located())
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), prefix) {
			continue
		}
		file, err := entry.Info()
		if err == nil {
			err = use(file)
		}
		if osfile.IgnoreMissing(err) != nil {
			return err
		}
	}
	return nil
}

func (d directory) Delete(_ context.Context, name string) error {
	return osfile.IgnoreMissing(os.Remove(d.path(name)))
}

func (d directory) Sweep(context.Context) error {
	return osfile.IgnoreMissing(d.eachFile(".", func(file fs.FileInfo) error {
		name := file.Name()
		if _, ours := NameTime(name[1:]); !ours || !strings.HasSuffix(name, partialSuffix) || time.Since(file.ModTime()) < partialIdleMax {
			return nil
		}
		if err := os.Remove(d.path(name)); err != nil {
			return fmt.Errorf("cannot remove a partial file: %w", err)
		}
		return nil
	}))
}

// mountedStore is a Directory that fails while its file system is not mounted. An archiver would otherwise find the directory
// empty, and begin an archive on the disk below.
type mountedStore struct {
	Store
	mount string
}

func (s mountedStore) requireMount() error {
	if !isMountPoint(s.mount) {
		return fmt.Errorf("%s is no longer mounted; mount it again", s.mount)
	}
	return nil
}

func (s mountedStore) Put(ctx context.Context, name string, from io.Reader, sizeHint int64) error {
	if err := s.requireMount(); err != nil {
		return err
	}
	return s.Store.Put(ctx, name, from, sizeHint)
}

func (s mountedStore) List(ctx context.Context, prefix string) ([]Object, error) {
	objects, listErr := s.Store.List(ctx, prefix) // This comes first, because it wakes an automounter.
	if err := s.requireMount(); err != nil {
		return nil, err
	}
	return objects, listErr
}

// mountPointOf returns where the file system of a Directory is mounted. It returns "" for the root file system, and for any
// other Store.
func mountPointOf(store Store) string {
	d, ok := store.(directory)
	path, err := filepath.Abs(d.located())
	for ; ok && err == nil && path != filepath.Dir(path); path = filepath.Dir(path) {
		if resolved, err := filepath.EvalSymlinks(path); err == nil { // the directory may not exist yet
			path = resolved
		}
		if isMountPoint(path) {
			return path
		}
	}
	return ""
}
