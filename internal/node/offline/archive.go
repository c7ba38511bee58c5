package offline

import (
	"bufio"
	"context"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/raft"
)

// ToArchive rolls back to one state of an archive. It ignores Until and UntilTime.
func (r *Rolling) ToArchive(ctx context.Context, from archive.Store, at archive.Point) (raft.Index, error) {
	// Copy the state first, because a rollback reads it several times, and the archive's retention policy could delete it
	// in between.
	file, err := newScratchFile(r.Scratch)
	if err != nil {
		return 0, err
	}
	defer file.Close() //nolint:errcheck // An error here must not hide a completed rollback.
	buffered := bufio.NewWriterSize(file, 256<<10)
	at.Group, at.Partial = r.Client.ChosenGroup(), r.Partial
	info, err := archive.Export(ctx, from, at, buffered)
	if failed := buffered.Flush(); failed != nil { // Flush repeats the error of an earlier write
		return 0, fmt.Errorf("%w: choose another scratch directory", failed)
	}
	if err != nil {
		return 0, err
	}
	parts, err := backup.OpenParts(file, info.Bytes)
	if err != nil {
		return 0, err
	}
	whole := *r
	whole.Until, whole.UntilTime = 0, time.Time{}
	return whole.toParts(ctx, parts, from.String())
}
