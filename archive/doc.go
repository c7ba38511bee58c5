// Package archive keeps full backups of one group and the log between them, so that the state at any index or second
// within the retention period can be restored. [Run] writes an archive. [Export] reads an ordinary backup out of it, and
// [Describe] and [Check] inspect it. An archive lives in a [Store], such as a [Directory].
//
// An archive has no index and no lock. Its objects never change, and their names say what they hold, so every step is one
// atomic write or one deletion. docs/spec/formats.md describes the format, and docs/operate/backup.md#start-an-archive is the user guide.
package archive

import "errors"

// Errors of this package. Check for them with errors.Is. An error about a damaged object matches backup.ErrDamaged.
var (
	// ErrUnreachable reports that the archive cannot restore the requested state. The message names the nearest states
	// that it can restore. If a time was requested, the error also contains a *backup.TimeError.
	ErrUnreachable = errors.New("archive: cannot restore the requested state")
	// ErrEndsEarly reports that a group's newest state is older than the rest of the archive, so it may lack writes.
	// Point.Partial accepts that.
	ErrEndsEarly = errors.New("archive: a group ends early")
	// ErrForeign reports that a store holds unrelated files, or objects from a different group or log history.
	ErrForeign = errors.New("archive: wrong destination")
	// ErrEmpty reports that a store holds no archive.
	ErrEmpty = errors.New("archive: not found")
)
