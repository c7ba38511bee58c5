package server

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/downloads"
)

// A feed's snapshot is sent like a backup, but has only the state machine's own bytes. It omits the sessions, because
// clients without admin rights may read it. These downloads have their own limit, so that they cannot block a backup.

// submitFeedSnapshot serves a client's feed_snapshot.
func (s *Server) submitFeedSnapshot(group raft.GroupID, indexMin uint64, done Completion) {
	s.submitDownload(&s.feedSnapshots, group, done, func(w *backupWatch, number uint64) (*downloads.Download, any, error) {
		f, err := s.openFeedSnapshot(group, indexMin, w)
		if err != nil {
			return nil, nil, err
		}
		f.info.Snapshot = number
		return s.newDownload(group, f, false), &f.info, nil
	})
}

// openFeedSnapshot opens a snapshot at or after indexMin from which this server's feed continues. It takes a new snapshot
// only if no such snapshot exists. It stops waiting if the server is closed.
func (s *Server) openFeedSnapshot(id raft.GroupID, indexMin uint64, watch *backupWatch) (_ *feedSnapshot, err error) {
	defer panics.Recover(func() string { return "open a snapshot for a feed" }, &err)
	if s.options.Witness {
		return nil, replica.ErrWitnessSnapshot
	}
	watch.enter(stageExecute)
	if err := s.barrierForClient(context.Background(), id); err != nil {
		return nil, err
	}
	g := s.group(id)
	view, _, err := g.viewFeed(0, false)
	if err != nil {
		return nil, err
	}
	if indexMin == feed.Now {
		indexMin = uint64(view.Next - 1)
	}
	if indexMin >= uint64(view.Next) {
		return nil, fmt.Errorf("%w: it was asked for a snapshot at entry %d, but the group's next entry is %d", feed.ErrAhead, indexMin, view.Next)
	}
	index := max(raft.Index(indexMin), view.First-1)
	defer g.pinSnapshot()()
	watch.enter(stageDisk)
	meta, file, err := s.openBackupSnapshot(id, index)
	if err != nil {
		watch.enter(stageSnapshot)
		if err = g.takeBackupSnapshot(false); errors.Is(err, apply.ErrUploading) {
			return nil, fmt.Errorf("%w: %w", ErrBusy, err)
		} else if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrSnapshot, err)
		}
		watch.enter(stageDisk)
		if meta, file, err = s.openBackupSnapshot(id, index); err != nil {
			return nil, err
		}
	}
	state := bufio.NewReaderSize(file, apply.BufferBytes)
	if _, _, err := apply.ReadHeader(state); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: cannot read the snapshot at entry %d: %s", ErrSnapshot, meta.Index, err.Error()), file.Close())
	}
	return &feedSnapshot{
		state: state, file: file,
		info: wire.FeedSnapshot{Index: uint64(meta.Index), Term: uint64(meta.Term), Time: meta.Time, Chain: meta.Chain},
	}, nil
}

// feedSnapshot is the downloads.Source of a feed's snapshot.
type feedSnapshot struct {
	info  wire.FeedSnapshot
	state io.Reader // reads the state machine's part of the snapshot file
	file  io.Closer // the open snapshot file; nil after Close
}

// Next implements downloads.Source.
func (f *feedSnapshot) Next(buffer []byte) (_ []byte, ended bool, err error) {
	_, err = io.CopyN((*appendWriter)(&buffer), f.state, backupPieceBytes)
	if err == io.EOF { //nolint:errorlint // A wrapped io.EOF is a truncated file.
		return buffer, true, nil
	}
	return buffer, false, err
}

// Close implements downloads.Source.
func (f *feedSnapshot) Close() {
	if f.file != nil {
		_ = f.file.Close() // the file was only read, so a failure loses nothing
		f.file = nil
	}
}
