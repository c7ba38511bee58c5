package offline

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// RollbackToArchive is like Rollback for one state of an archive. It ignores o.Until and o.UntilTime. If prepare is not
// nil, it can adjust the options once the state is known.
func RollbackToArchive(
	ctx context.Context, c *client.Client, from archive.Store, at archive.Point, o RollbackOptions,
	prepare func(backup.Info, *RollbackOptions),
) (raft.Index, error) {
	// A rollback reads its backup several times, and the retention could delete the state in between.
	file, err := newScratchFile(o.Scratch)
	if err != nil {
		return 0, err
	}
	defer file.Close() //nolint:errcheck // An error here must not hide a completed rollback.
	buffered := bufio.NewWriterSize(file, 256<<10)
	info, err := archive.Export(ctx, from, at, buffered)
	if failed := buffered.Flush(); failed != nil { // Flush repeats the error of an earlier write
		return 0, fmt.Errorf("%w: choose another scratch directory", failed)
	}
	if err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		return 0, err
	}
	if prepare != nil {
		prepare(info, &o)
	}
	o.Until, o.UntilTime = 0, time.Time{}
	return o.rollbackToFile(ctx, c, file.File, from.String())
}
