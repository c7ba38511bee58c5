package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	// partWaitMax is how long a download waits for the next bytes from a server that still answers pings.
	partWaitMax = 2 * time.Minute
	// backupResumeMax is how long a download tries to reconnect. The server keeps an unread backup open for a minute.
	backupResumeMax = 45 * time.Second
	// resumePause is the pause between two attempts to resume a download.
	resumePause = 200 * time.Millisecond
)

// Download is an io.Reader for a backup or a feed's snapshot that a server has opened. It fetches one part at a time.
type Download struct {
	Context context.Context
	Stream  *Stream
	Group   raft.GroupID
	ID      uint64 // the server's id for the backup or snapshot
	ForFeed bool   // the download is a feed's snapshot, which another server could supply instead

	BytesPerSecondMax int64                   // 0 means no limit
	Progress          func(done, total int64) // called after each part with the byte counts; may be nil

	offset     int64     // bytes received so far
	total      int64     // the estimated size of the backup
	unread     []byte    // the rest of the latest part, which Read has not returned yet
	err        error     // the error that ended the download
	nextPartAt time.Time // when the rate limit allows the next request
}

// Failed reports whether an error has ended the download.
func (d *Download) Failed() bool { return d.err != nil }

// CopyBackup writes the backup to the writer and verifies it at the same time.
func (d *Download) CopyBackup(to io.Writer) (backup.Info, error) {
	output := &errorRecordingWriter{to: to}
	r, err := backup.NewReader(io.TeeReader(d, output))
	for err == nil {
		d.total = r.Info().Snapshot.Size
		_, err = r.Next()
	}
	switch {
	case errors.Is(err, io.EOF):
		return r.Info(), nil
	case output.err != nil:
		return backup.Info{}, output.err
	case d.err != nil: // Prefer d.err: the backup reader reports a wrapped io.EOF as "ends too early".
		err = d.err
	}
	return backup.Info{}, fmt.Errorf("client: backup from %s: %w", d.Stream.Address, err)
}

// errorRecordingWriter remembers a write error, which io.TeeReader would present as a read error.
type errorRecordingWriter struct {
	to  io.Writer
	err error
}

func (w *errorRecordingWriter) Write(p []byte) (n int, err error) {
	n, err = w.to.Write(p)
	w.err = err
	return n, err
}

// Read implements io.Reader.
func (d *Download) Read(p []byte) (int, error) {
	if len(d.unread) == 0 {
		part, err := d.fetchThrottled()
		if err != nil {
			d.err = err
			return 0, err
		}
		if len(part) == 0 {
			return 0, io.EOF
		}
		d.unread = part
		d.offset += int64(len(part))
		if d.Progress != nil {
			d.Progress(d.offset, max(d.total, d.offset))
		}
	}
	n := copy(p, d.unread)
	d.unread = d.unread[n:]
	return n, nil
}

// fetchThrottled calls fetchPart as soon as the rate limit allows. It does not speed up to make up for a delay.
func (d *Download) fetchThrottled() ([]byte, error) {
	rate := d.BytesPerSecondMax
	if rate == 0 {
		return d.fetchPart()
	}
	if !clock.Sleep(d.Context, time.Until(d.nextPartAt)) {
		return nil, context.Cause(d.Context)
	}
	began := time.Now()
	part, err := d.fetchPart()
	d.nextPartAt = began.Add(time.Duration(len(part)) * time.Second / time.Duration(rate))
	return part, err
}

// fetchPart requests the part at the current offset. It retries after a lost connection, which is safe because the
// server can send its latest part again.
func (d *Download) fetchPart() ([]byte, error) {
	request := wire.ClientRequest{
		Method: wire.MethodBackupRead, Group: d.Group, Backup: d.ID, Offset: uint64(d.offset),
	}
	resumeMax := backupResumeMax
	if d.ForFeed {
		request.Method, resumeMax = wire.MethodFeedSnapshotRead, d.Stream.Dialer.Timeout()
	}
	ctx, cancel := progress.WithTimeout(d.Context, partWaitMax)
	defer cancel()
	for lostAt, first := time.Now(), true; ; first = false {
		response, err := d.Stream.Call(ctx, request)
		if first && d.Stream.movedAt.After(lostAt) {
			lostAt = d.Stream.movedAt
		}
		var refusal *wire.RemoteError
		switch {
		case err == nil:
			return response.ClientBytes()
		case d.Context.Err() != nil:
			return nil, context.Cause(d.Context)
		case ctx.Err() != nil:
			return nil, fmt.Errorf("%w: after %d bytes, the server has sent nothing for %v: check its disk, or choose another server",
				wire.ErrBackup, d.offset, partWaitMax)
		case errors.As(err, &refusal), errors.Is(err, wire.ErrResultTooLarge), errors.Is(err, wire.ErrCluster):
			return nil, err
		case time.Since(lostAt) >= resumeMax:
			return nil, fmt.Errorf("the connection was lost after %d bytes, and reconnecting failed: %w", d.offset, err)
		}
		clock.Sleep(ctx, resumePause)
	}
}
