package storedir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"slices"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/owndir"
	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/persistentlog"
)

// Claim creates the directory for a new store if necessary, and locks it. It fails if the directory contains a store,
// or anything other than the leftovers of an interrupted Format. own lists the names that Format creates in addition to
// the identity file.
func (k Kind) Claim(f vfs.FS, dir string, own ...string) (io.Closer, error) {
	names, err := f.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		err = f.MkdirAll(dir, DirMode)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: cannot format %s: %w", k.Name, dir, err)
	}
	if err := k.checkEmpty(dir, names, own); err != nil {
		return nil, err
	}
	// Sync the parents even if dir already existed: an interrupted Format or the user may have created it a moment ago.
	if err := k.syncParents(f, dir); err != nil {
		return nil, err
	}
	lock, err := k.Lock(f, dir)
	if err != nil {
		return nil, err
	}
	// Check again: another Format may have created a store just before this one got the lock.
	if names, err = f.List(dir); err != nil {
		err = fmt.Errorf("%s: cannot format %s: %w", k.Name, dir, err)
	} else {
		err = k.checkEmpty(dir, names, own)
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

// checkEmpty returns an error if the directory contains a store, or anything that an interrupted Format cannot have
// left behind.
func (k Kind) checkEmpty(dir string, names, own []string) error {
	foreign, unfinished := "", false
	for _, name := range names {
		switch name {
		case IdentityName:
			return fmt.Errorf("%w: %s (start the server with the existing store, or use another directory)", persistentlog.ErrFormatted, dir)
		case IdentityTempName:
			unfinished = true
		case LockName, storefile.LostAndFoundName:
		default:
			if !slices.Contains(own, name) || foreign == "" {
				foreign = name
			}
		}
	}
	if foreign != "" && (!slices.Contains(own, foreign) || !unfinished) {
		return fmt.Errorf("%s: cannot format %s: the directory is not empty: it contains %s (use an empty directory)", k.Name, dir, foreign)
	}
	return nil
}

// syncParents syncs every directory above dir, because MkdirAll may have created several levels. EINVAL is ignored: it
// comes from a file system that has no sync, such as a read-only one.
func (k Kind) syncParents(f vfs.FS, dir string) error {
	for parent := f.PathDir(dir); ; parent = f.PathDir(parent) {
		err := SyncDir(f, parent)
		if errors.Is(err, fs.ErrPermission) {
			err = nil
			if isOSFileSystem(f) {
				err = owndir.SyncUnreadable(parent, dir)
			}
		}
		if err != nil && !errors.Is(err, syscall.EINVAL) {
			return fmt.Errorf("%s: cannot format %s: %w", k.Name, dir, err)
		}
		if up := f.PathDir(parent); up == parent || up == "." && parent == "." {
			return nil
		}
	}
}

// FinishFormat renames the temporary identity file to its final name. This is the last step of Format.
func FinishFormat(f vfs.FS, dir string) error {
	if err := f.Rename(f.PathJoin(dir, IdentityTempName), f.PathJoin(dir, IdentityName)); err != nil {
		return err
	}
	return SyncDir(f, dir)
}

// CheckBeforeOpen calls CheckFormatted. If dir is on the real file system, it also calls CheckModes.
func (k Kind) CheckBeforeOpen(f vfs.FS, dir string, isReal bool, logger *slog.Logger) error {
	if err := k.CheckFormatted(f, dir); err != nil || !isReal {
		return err
	}
	return k.CheckModes(dir, logger)
}

// CheckFormatted returns nil if dir contains a store. The error matches ErrNotFormatted if there is no store, or
// ErrDamaged if a store has lost its identity file. A sync marker without an identity file indicates such a loss,
// unless the temporary identity file of an interrupted Format is present.
func (k Kind) CheckFormatted(f vfs.FS, dir string) error {
	var there [3]bool
	for i, name := range [...]string{IdentityName, IdentityTempName, SyncMarkerName} {
		var err error
		if there[i], err = Exists(f, f.PathJoin(dir, name)); err != nil {
			return fmt.Errorf("%s: cannot open %s: %w", k.Name, dir, err)
		}
	}
	formatted, unfinished, marker := there[0], there[1], there[2]
	if !formatted && !unfinished && marker {
		return Damaged(f.PathJoin(dir, IdentityName), 0, 0, "the file is missing")
	}
	if !formatted {
		return fmt.Errorf("%w: %s (if there was a store before, check that its disk is mounted; "+
			"otherwise use `oarlock init` for a new cluster, and `oarlock join` for an existing one)", persistentlog.ErrNotFormatted, dir)
	}
	return nil
}

// ReadIdentity returns the decoded identity file and its raw text. It also syncs the directory: Format may have been
// killed between renaming the file and syncing, and a power failure must not undo the rename once the store is in use.
func (k Kind) ReadIdentity(f vfs.FS, dir string) (id persistentlog.Identity, text []byte, err error) {
	path := f.PathJoin(dir, IdentityName)
	if err := SyncDir(f, dir); err != nil {
		return id, nil, fmt.Errorf("%s: cannot open %s: %w", k.Name, dir, err)
	}
	text, err = ReadSmallFile(f, path)
	if err == nil {
		id, err = k.DecodeIdentity(text)
	}
	if err != nil {
		return id, nil, fmt.Errorf("%s: %s: %w", k.Name, path, err)
	}
	return id, text, nil
}
