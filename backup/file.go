package backup

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/system/workdir"
)

// Check reads a backup or a backup set to its end and verifies every byte.
func Check(from io.Reader) (Info, error) {
	r, err := NewSetReader(from)
	if err != nil {
		return Info{}, err
	}
	for err == nil {
		_, err = r.Next()
	}
	if !errors.Is(err, io.EOF) {
		return r.Info(), err
	}
	return r.Info(), nil
}

// CheckFile is like Check but reads from a file. Errors include the file's path.
func CheckFile(path string) (info Info, err error) {
	err = WithFile(path, func(from io.Reader) error {
		info, err = Check(from)
		return err
	})
	return info, err
}

// WithFile opens a file and calls read with it. If read fails, WithFile adds the file's name and advice to the error.
func WithFile(path string, read func(from io.Reader) error) error {
	file, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	defer file.Close() //nolint:errcheck // The file was only read.
	return withPathAndAdvice(path, file, read(bufio.NewReaderSize(file, stateFrameBytesMax)))
}

// WithParts opens a file with OpenParts, and calls read with the result. An error of read is returned unchanged.
func WithParts(path string, read func(*Parts) error) error {
	file, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	defer file.Close() //nolint:errcheck // The file was only read.
	stat, err := file.Stat()
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	parts, err := OpenParts(file, stat.Size())
	if err != nil {
		return withPathAndAdvice(path, file, err)
	}
	return read(parts)
}

// withPathAndAdvice adds the file's path to an error, and advice on what to do.
func withPathAndAdvice(path string, file io.ReaderAt, err error) error {
	hint := ""
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrDamaged):
		hint = "; use another copy of it, or another backup"
	case errors.Is(err, ErrVersion):
		hint = "; update oarlock on this machine first"
	case errors.Is(err, ErrFormat) && isGzip(file): // NewReader cannot say this, because programs compare its error with ErrFormat.
		hint = ": it is compressed with gzip; unpack it first"
	}
	return fmt.Errorf("%s: %w%s", path, err, hint)
}

func isGzip(file io.ReaderAt) bool {
	const mark = "\x1f\x8b\x08"
	var head [len(mark)]byte
	_, err := file.ReadAt(head[:], 0)
	return err == nil && string(head[:]) == mark
}

// CreateFile calls write to fill a new file that only its owner can read. The file appears at path only after write has
// succeeded and the data is durable. After an error, no partial file remains. If the process is killed, the next call
// for the same path removes its partial file.
//
// CreateFile replaces only an empty file, or a backup of the same cluster and group that is not newer than the one
// written. A backup set is replaced only if that holds for each of its groups. Otherwise the error matches ErrExists,
// and the file is unchanged.
func CreateFile(path string, write func(to io.Writer) error) error {
	path = workdir.Absolute(path)
	if _, err := readExisting(path); err != nil {
		return err
	}
	// Compare with the existing file only after writing, because another backup may replace it in the meantime.
	return writeFile(path, write, func(written string) error { return checkReplaceWithFile(path, written) })
}

// ReplaceFile is like CreateFile, but replaces any regular file.
func ReplaceFile(path string, write func(to io.Writer) error) error {
	path = workdir.Absolute(path)
	if _, err := hasContent(path); err != nil {
		return err
	}
	return writeFile(path, write, func(string) error { return nil })
}

// writeFile fills a partial file, and renames it to path if accept returns nil.
func writeFile(path string, write func(to io.Writer) error, accept func(written string) error) (err error) {
	removeAbandonedPartials(path)
	file, unlock, err := createPartial(path)
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	defer unlock()
	made := file.Name()
	defer func() {
		if err != nil {
			err = errors.Join(err, osfile.IgnoreMissing(os.Remove(made)))
		}
	}()
	buffered := bufio.NewWriterSize(&syncingFile{file: file}, stateFrameBytesMax)
	if err = write(buffered); err == nil {
		err = buffered.Flush()
	}
	if err == nil {
		err = file.Sync()
	}
	if err = errors.Join(err, file.Close()); err != nil {
		if errno.Is(err, syscall.ENOSPC) {
			err = fmt.Errorf("%w. %s was not changed. Free some space on its disk, or write the backup to another disk", err, path)
		}
		return err
	}
	if err = accept(made); err != nil {
		return err
	}
	if err = os.Rename(made, path); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if err = osfile.SyncDir(filepath.Dir(path)); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	return nil
}

// syncBytes is how much data is written between two syncs. A single sync of gigabytes would stall a log on the same
// disk.
const syncBytes = 8 << 20

// syncingFile syncs a file while it is written.
type syncingFile struct {
	file     *os.File
	unsynced int
}

func (f *syncingFile) Write(p []byte) (int, error) {
	n, err := f.file.Write(p)
	if f.unsynced += n; err == nil && f.unsynced >= syncBytes {
		f.unsynced, err = 0, f.file.Sync()
	}
	return n, err
}
