package pebblefence

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"

	"github.com/oarlock/oarlock/persistentlog"
)

// MapError wraps ErrDamaged around Pebble's errors about corrupt, missing or invalid files. It leaves errors from
// the operating system unchanged, because missing permissions, a full disk or an I/O error may be temporary.
func MapError(err error) error {
	var errno syscall.Errno
	refused := errors.As(err, &errno) && !errors.Is(err, fs.ErrNotExist)
	switch {
	case errors.Is(err, persistentlog.ErrDamaged) || errors.Is(err, persistentlog.ErrFenced):
		return err
	case strings.Contains(err.Error(), "unknown format major version"):
		return fmt.Errorf("%w: %w", persistentlog.ErrFormatVersion, err)
	case pebble.IsCorruptionError(err), !refused && errors.Is(err, fs.ErrNotExist), isUnmarkedCorruption(err):
		return fmt.Errorf("%w: %w", persistentlog.ErrDamaged, err)
	}
	return err
}

// isUnmarkedCorruption reports whether err indicates a damaged database, although Pebble does not mark it as
// corruption.
func isUnmarkedCorruption(err error) bool {
	var elsewhere pebble.ErrMissingWALRecoveryDir
	switch {
	// The marker file that names the manifest is missing.
	case errors.Is(err, pebble.ErrDBDoesNotExist), errors.Is(err, pebble.ErrDBNotPristine):
	// The OPTIONS file contains settings that oarlock never writes.
	case errors.As(err, &elsewhere), strings.Contains(err.Error(), "name from file"):
	case strings.Contains(err.Error(), "object size mismatch"): // A table is truncated.
	default:
		return false
	}
	return true
}

// FirstLine shortens a Pebble error to its first line. The other lines contain only machine-readable markers.
func FirstLine(err error) error { return firstLineError{err} }

type firstLineError struct{ error }

func (e firstLineError) Error() string {
	line, _, _ := strings.Cut(e.error.Error(), "\n")
	return line
}

func (e firstLineError) Unwrap() error { return e.error }
