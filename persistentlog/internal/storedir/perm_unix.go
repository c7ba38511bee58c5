//go:build unix

package storedir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/persistentlog/internal/owndir"
)

// Permissions for the files and directories that a store creates. Only the owner has access.
const (
	DirMode  fs.FileMode = 0o700
	FileMode fs.FileMode = 0o600
)

// private makes everything that is created under it the owner's alone, whatever the umask says: a log holds the
// application's data.
type private struct{ vfs.FS }

// PrivateFS wraps inner so that new files and directories are accessible only to their owner.
func PrivateFS(inner vfs.FS) vfs.FS { return private{inner} }

func (p private) Unwrap() vfs.FS { return p.FS }

func (p private) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return restrict(name)(p.FS.Create(name, category))
}

func (p private) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return restrict(name)(p.FS.OpenReadWrite(name, category, opts...))
}

func (p private) Lock(name string) (io.Closer, error) {
	lock, err := p.FS.Lock(name)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(name, FileMode); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

func (p private) MkdirAll(dir string, _ fs.FileMode) error { return p.FS.MkdirAll(dir, DirMode) }

func restrict(name string) func(vfs.File, error) (vfs.File, error) {
	return func(file vfs.File, err error) (vfs.File, error) {
		if err != nil {
			return nil, err
		}
		if err := os.Chmod(name, FileMode); err != nil {
			return nil, errors.Join(err, file.Close())
		}
		return withYieldingSync(file), nil
	}
}

// CheckModes checks the permissions of dir. It makes a group-writable directory private, returns an error if that would
// not make the directory safe, and logs a warning if other users can read the directory.
func (k Kind) CheckModes(dir string, logger *slog.Logger) error {
	changed, err := owndir.TakeBack(dir)
	if err != nil {
		return fmt.Errorf("%s: %w", k.Name, err)
	}
	if changed {
		logger.Info(k.Name+": removed group write permission from the store", "dir", dir)
		return nil
	}
	info, err := os.Stat(dir)
	if err != nil {
		return fmt.Errorf("%s: %w", k.Name, err)
	}
	if mode := info.Mode().Perm(); mode&0o055 != 0 {
		logger.Warn(k.Name+": other users can read the store", "dir", dir, "mode", mode.String())
	}
	return nil
}

// isLocked tells the refusal of a lock from a failure to open its file.
func isLocked(err error) bool {
	var path *fs.PathError
	if errors.As(err, &path) {
		return false
	}
	return errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EACCES) || strings.Contains(err.Error(), lockedHere)
}
