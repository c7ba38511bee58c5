package backup

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
)

// Check reads a backup to its end and verifies every byte.
func Check(from io.Reader) (Info, error) {
	r, err := NewReader(from)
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
	return withPathAndAdvice(path, read(bufio.NewReaderSize(file, stateFrameBytesMax)))
}

// withPathAndAdvice adds the file's path to an error, and advice on what to do.
func withPathAndAdvice(path string, err error) error {
	hint := ""
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrDamaged):
		hint = "; use another copy of it, or another backup"
	case errors.Is(err, ErrVersion):
		hint = "; update oarlock on this machine first"
	}
	return fmt.Errorf("%s: %w%s", path, err, hint)
}

// CreateFile calls write to fill a new file that only its owner can read. The file appears at path only after write has
// succeeded and the data is durable. CreateFile replaces an existing backup at path, but refuses to overwrite any other
// kind of file. After an error, no partial file remains.
func CreateFile(path string, write func(to io.Writer) error) (err error) {
	dir, name := filepath.Split(path)
	if err := checkReplaceable(path); err != nil {
		return err
	}
	file, err := os.CreateTemp(filepath.Clean(dir+"."), "."+name+".*.partial")
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	made := file.Name()
	defer func() {
		if err != nil {
			err = errors.Join(err, ignoreMissing(os.Remove(made)))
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
		if errors.Is(err, syscall.ENOSPC) {
			err = fmt.Errorf("%w. %s was not changed. Free some space on its disk, or write the backup to another disk", err, path)
		}
		return err
	}
	if err = os.Rename(made, path); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	return syncDir(filepath.Dir(path))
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

// checkReplaceable fails if path holds a file that is not a backup, because the user has probably mistyped the path.
func checkReplaceable(path string) error {
	stat, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if !stat.Mode().IsRegular() {
		return fmt.Errorf("backup: %s is not a regular file: choose a different path, or use a pipe", path)
	}
	err = WithFile(path, func(from io.Reader) error {
		var head [len(magic)]byte
		n, err := io.ReadFull(from, head[:])
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		if string(head[:n]) != magic[:n] { // an empty file, such as one from mktemp, may be replaced
			return ErrFormat
		}
		return nil
	})
	if errors.Is(err, ErrFormat) {
		return fmt.Errorf("backup: %s exists and is not a backup, so it was not overwritten; choose a different path", path)
	}
	return err
}

func ignoreMissing(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

func syncDir(path string) error {
	if runtime.GOOS == "windows" { // Windows cannot sync a directory, and journals renames itself
		return nil
	}
	dir, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if err := errors.Join(dir.Sync(), dir.Close()); err != nil {
		return fmt.Errorf("backup: %s: %w", path, err)
	}
	return nil
}
