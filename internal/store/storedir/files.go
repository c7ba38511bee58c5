package storedir

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/persistentlog"
)

// ReadSmallFile reads a whole file of at most 4 KiB.
func ReadSmallFile(f vfs.FS, path string) (b []byte, err error) {
	file, err := f.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	b, err = io.ReadAll(io.LimitReader(file, identityBytesMax+1))
	if err == nil && len(b) > identityBytesMax {
		err = fmt.Errorf("%w: the file is larger than the limit of %d bytes", persistentlog.ErrDamaged, identityBytesMax)
	}
	return b, err
}

// WriteFile writes a file, then syncs the file and its directory.
func WriteFile(f vfs.FS, dir, name string, b []byte) error {
	file, err := f.Create(f.PathJoin(dir, name), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = file.Write(bytes.Clone(b)) // Write a copy, because a vfs.File may modify its argument.
	if err == nil {
		err = file.Sync()
	}
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	return SyncDir(f, dir)
}

// SyncDir makes a directory's entries durable.
func SyncDir(f vfs.FS, dir string) error {
	d, err := f.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Exists reports whether a file or directory exists at path.
func Exists(f vfs.FS, path string) (bool, error) {
	_, err := f.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

const zeroChunkBytes = 256 << 10

// ErrStopped is returned by Pacer.Prepare if the log is closed before the file is complete.
var ErrStopped = errors.New("the log was closed during the operation")

// WriteZeros creates a file of the given size, fills it with zeros and syncs it. This speeds up later syncs:
// overwriting existing blocks flushes only data, whereas a growing file, even a preallocated one, must also record its
// new length and blocks.
//
// If direct is set, the zeros bypass the page cache where possible. Set it if the file will be overwritten with direct I/O.
//
// The file is synced in pieces so that a concurrent Save never waits for the whole file. If next is not nil, it is
// called before each piece with the number of bytes written so far; an error from next aborts the write and is
// returned. An incomplete file is removed unless the error is ErrStopped.
func WriteZeros(f vfs.FS, path string, size int64, direct bool, next func(done int64) error) (err error) {
	file, err := f.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil && !errors.Is(err, ErrStopped) {
			err = errors.Join(err, f.Remove(path))
		}
	}()
	var past DirectFile
	if direct && size%DirectBlock == 0 {
		past = OpenDirect(f, path)
	}
	if past != nil {
		defer func() { err = errors.Join(err, past.Close()) }()
	}
	zeros := AlignedBytes(zeroChunkBytes)
	for done := int64(0); done < size && err == nil; done += zeroChunkBytes {
		if next != nil {
			if err = next(done); err != nil {
				break
			}
		}
		piece := zeros[:min(size-done, zeroChunkBytes)]
		if past != nil {
			if _, err = past.WriteAt(piece, done); !MayRepeatBuffered(err) {
				continue
			}
		}
		if _, err = file.WriteAt(piece, done); err == nil {
			err = file.SyncData()
		}
		clear(piece) // Zero the buffer again, because a vfs.File may modify its argument.
	}
	if err == nil {
		err = file.Sync()
	}
	return errors.Join(err, file.Close())
}

// Allocate creates a file that has size bytes of disk blocks and reads as zeros, without writing them. The first write to
// each block is slower than after WriteZeros. If the file system cannot allocate, ok is false and there is no file.
func Allocate(f vfs.FS, path string, size int64) (ok bool, err error) {
	if err := checkSpaceForOptionalFile(f, f.PathDir(path), size); err != nil {
		return false, err
	}
	file, err := f.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return false, err
	}
	if ok = tryAllocate(file, size); ok {
		err = file.Sync()
	}
	if err = errors.Join(err, file.Close()); err != nil || !ok {
		return false, errors.Join(err, f.Remove(path))
	}
	return true, nil
}
