package admin

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/remote"
)

// partSource writes the backup of one group.
type partSource func(to io.Writer) (backup.Info, error)

// setPart reads the backup of one group in pieces. A small backup is one piece, so several groups can download at once.
type setPart struct {
	buffer bytes.Buffer // the current piece
	isLast bool         // no piece follows

	pipe *io.PipeReader
	// The results of the source. They may be read once the pipe has ended.
	info backup.Info
	err  error
}

// withPart runs source in the background, and calls use once the first piece has arrived.
func withPart(source partSource, use func(*setPart) error) error {
	from, to := io.Pipe()
	part := &setPart{pipe: from}
	var download sync.WaitGroup
	download.Go(func() {
		defer to.Close()                       //nolint:errcheck // Closing a pipe cannot fail.
		defer remote.RecoverAsError(&part.err) // The caller's Notice runs on this goroutine.
		part.info, part.err = source(to)
	})
	defer download.Wait()
	defer from.Close() //nolint:errcheck // This cannot fail, and ends an unfinished source at its next write.
	if err := part.readMore(); err != nil {
		return err
	}
	return use(part)
}

// readMore replaces the current piece with the next one.
func (p *setPart) readMore() error {
	p.buffer.Reset()
	_, err := io.CopyN(&p.buffer, p.pipe, setBufferBytes+1)
	if p.isLast = errors.Is(err, io.EOF); p.isLast {
		return p.err
	}
	return err
}

// expiry returns a channel that delivers when the part must stop waiting, or nil if the server has nothing left to send.
func (p *setPart) expiry() <-chan time.Time {
	if p.isLast {
		return nil
	}
	return time.After(setOutputWaitMax)
}
