package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/wire"
)

const (
	// backupResumeMax is how long a lost connection is made again. The server keeps an open backup for a minute.
	backupResumeMax = 45 * time.Second
	// backupResumePause lies between two attempts.
	backupResumePause = 200 * time.Millisecond
	// backupRateMin is the lowest limit in bytes a second: a part every 16 s.
	backupRateMin = 64 << 10
)

// backupStream reads a backup that a server has opened, part by part.
type backupStream struct {
	c       *Client
	ctx     context.Context
	address string
	options BackupOptions

	k      *plainConn
	number uint64
	offset int64
	total  int64     // about how long the backup will be
	part   []byte    // what Read has not returned yet
	lost   error     // why the rest cannot be read
	due    time.Time // when the limit allows the next part
}

// open has the server begin a backup. That takes as long as a snapshot.
func (s *backupStream) open() (err error) {
	dialing, cancel := context.WithTimeout(s.ctx, s.c.dialTimeout())
	defer cancel()
	if s.k, err = s.c.dialPlain(dialing, s.address); err != nil {
		return err
	}
	s.k.endWith(s.ctx)
	answer, err := s.k.call(wire.ClientRequest{
		Method: wire.MethodBackupOpen, Group: s.c.group(), History: s.options.History,
	})
	if err != nil {
		return err
	}
	var opened wire.ClientBackup
	if err := answer.ClientValue(&opened); err != nil {
		return err
	}
	s.number = opened.Backup
	return nil
}

func (s *backupStream) close() {
	if s.k != nil {
		s.k.close()
	}
}

// copy writes the backup and verifies it on the way.
func (s *backupStream) copy(to io.Writer) (backup.Info, error) {
	writes := &failedWrite{to: to}
	r, err := backup.NewReader(io.TeeReader(s, writes))
	for err == nil {
		s.total = r.Info().Snapshot.Size
		_, err = r.Next()
	}
	switch {
	case errors.Is(err, io.EOF):
		return r.Info(), nil
	case writes.err != nil:
		return backup.Info{}, writes.err
	case s.lost != nil: // it may match io.EOF, which the reader takes for the end of what there is
		err = s.lost
	}
	return backup.Info{}, fmt.Errorf("client: backup from %s: %w", s.address, err)
}

// failedWrite keeps the error of a write apart from those of reads.
type failedWrite struct {
	to  io.Writer
	err error
}

func (w *failedWrite) Write(p []byte) (n int, err error) {
	n, err = w.to.Write(p)
	w.err = err
	return n, err
}

// Read implements io.Reader.
func (s *backupStream) Read(p []byte) (int, error) {
	if len(s.part) == 0 {
		part, err := s.paced()
		if err != nil {
			s.lost = err
			return 0, err
		}
		if len(part) == 0 {
			return 0, io.EOF
		}
		s.part = part
		s.offset += int64(len(part))
		if s.options.Progress != nil {
			s.options.Progress(s.offset, max(s.total, s.offset))
		}
	}
	n := copy(p, s.part)
	s.part = s.part[n:]
	return n, nil
}

// paced is next within the limit on the rate. Time that was lost is not made up for.
func (s *backupStream) paced() ([]byte, error) {
	rate := s.options.BytesPerSecondMax
	if rate == 0 {
		return s.next()
	}
	select {
	case <-time.After(time.Until(s.due)):
	case <-s.ctx.Done():
		return nil, context.Cause(s.ctx)
	}
	began := time.Now()
	part, err := s.next()
	s.due = began.Add(time.Duration(len(part)) * time.Second / time.Duration(rate))
	return part, err
}

// next reads the part at the offset. A connection that is lost is made again, because the server repeats its last part.
func (s *backupStream) next() ([]byte, error) {
	began := time.Now()
	for {
		part, err := s.read()
		var remote *wire.RemoteError
		switch {
		case err == nil:
			return part, nil
		case s.ctx.Err() != nil:
			return nil, context.Cause(s.ctx)
		case errors.As(err, &remote), errors.Is(err, ErrResultTooLarge):
			return nil, err
		case time.Since(began) >= backupResumeMax:
			return nil, fmt.Errorf("the connection was lost after %d bytes, and reconnecting failed: %w", s.offset, err)
		}
		select {
		case <-time.After(backupResumePause):
		case <-s.ctx.Done():
		}
	}
}

func (s *backupStream) read() ([]byte, error) {
	if err := s.ctx.Err(); err != nil {
		return nil, err // another goroutine closes the connection, and may not have run yet
	}
	if s.k.broken {
		s.k.close()
		dialing, cancel := context.WithTimeout(s.ctx, s.c.dialTimeout())
		defer cancel()
		again, err := s.c.dialPlain(dialing, s.address)
		if err != nil {
			return nil, err
		}
		s.k = again
		s.k.endWith(s.ctx)
	}
	answer, err := s.k.call(wire.ClientRequest{
		Method: wire.MethodBackupRead, Group: s.c.group(), Backup: s.number, Offset: uint64(s.offset),
	})
	if err != nil {
		return nil, err
	}
	return answer.ClientBytes()
}
