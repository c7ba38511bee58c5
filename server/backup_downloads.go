package server

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/downloads"
)

// backupPieceBytes is how much of a snapshot or of the log a download reads at a time.
const backupPieceBytes = downloads.PartBytes / 4

// openBackup is the downloads.Source of a backup or a saved state.
type openBackup struct {
	group      raft.GroupID
	began      time.Time // the backup has every write that was acknowledged before this time
	log        persistentlog.PersistentLog
	hold       *replica.LogHold // keeps the backup's entries from being compacted; nil for a backup without history
	file       io.ReadCloser
	next, last raft.Index // these entries remain to be written

	writer     *backup.Writer
	written    appendWriter // the output of writer that Next has not returned yet
	copyBuffer []byte       // used to copy from the snapshot file
}

// BackupTimes is a function that returns the commit times, where known, of the log entries in the range [first, last].
type BackupTimes func(first, last raft.Index) ([]backup.Moment, error)

// SetBackupTimes sets the function that gives backups the commit times of log entries written by release 0.2.0. It
// applies only to the default group. Later releases store these times in the log.
func (s *Server) SetBackupTimes(times BackupTimes) { s.backupTimes.Store(&times) }

// SubmitBackup starts a backup of a group asynchronously; done receives an encoded wire.ClientBackup. The backup
// contains every write that was acknowledged before the call. If history is true, the backup consists of a snapshot and
// all log entries after it; the server uses the oldest snapshot from which its log continues.
//
// The backup runs at full speed. client.Client.Backup makes a backup that is throttled while commands are running.
func (s *Server) SubmitBackup(group raft.GroupID, history bool, done Completion) {
	s.submitNewBackup(group, history, false, done)
}

func (s *Server) submitNewBackup(group raft.GroupID, history, paced bool, done Completion) {
	s.submitDownload(&s.backups, group, done, func(w *backupWatch, number uint64) (*downloads.Download, any, error) {
		b, err := s.beginBackup(group, history, paced, w)
		if err != nil {
			b.Close()
			return nil, nil, err
		}
		d := s.newDownload(group, b, false)
		if paced {
			d.Pace = w.group.newReadPace(b).produce
		}
		return d, wire.ClientBackup{Backup: number}, nil
	})
}

// newDownload returns a download that ends when its group is closed. Unless inQuarantine is true, it also ends when the
// replica is quarantined.
func (s *Server) newDownload(group raft.GroupID, source downloads.Source, inQuarantine bool) *downloads.Download {
	return &downloads.Download{Group: group, Source: source, Check: func() error {
		g, err := s.findGroup(group)
		if err != nil {
			return err
		}
		if err := g.replica.Applier.Refusal(); err != nil && !inQuarantine {
			return fmt.Errorf("%w: %w", ErrBackup, err)
		}
		return nil
	}}
}

// submitDownload reserves a download number, and calls begin in the background. It then registers the download that begin
// returns, and passes the encoded response to done.
func (s *Server) submitDownload(
	registry *downloads.Registry, group raft.GroupID, done Completion,
	begin func(w *backupWatch, number uint64) (_ *downloads.Download, response any, _ error),
) {
	g, err := s.findGroup(group)
	var number uint64
	if err == nil {
		number, err = registry.Reserve()
	}
	if err != nil {
		done.Complete(nil, err)
		return
	}
	s.pool.run(func() {
		watch, finished := &backupWatch{group: g}, make(chan struct{})
		s.pool.run(func() { watch.run(g, finished, done) })
		d, response, err := begin(watch, number)
		close(finished)
		if !registry.Register(number, d) {
			err = ErrClosed
		}
		if !watch.claim() {
			registry.Remove(number)
			return
		}
		var answer []byte
		if err == nil {
			answer, err = wire.EncodeClientValue(response)
		}
		done.Complete(answer, err)
	})
}

// takeBackupSnapshot is like TakeSnapshot, but the snapshot can be paced.
func (g *group) takeBackupSnapshot(paced bool) error {
	taken := make(barrierCompletion, 1)
	if err := g.inbox.AddSnapshotRequest(replica.ForBackup(taken, paced)); err != nil {
		return err
	}
	g.wake()
	return (<-taken).err
}

// beginBackup opens a backup. It first waits until this server has executed everything that the leader had committed,
// because the backup must contain all acknowledged writes. Closing the server ends the waits.
func (s *Server) beginBackup(group raft.GroupID, history, paced bool, watch *backupWatch) (b *openBackup, err error) {
	defer panics.Recover(func() string { return "begin a backup" }, &err)
	if s.options.Witness {
		return nil, errWitnessBackup
	}
	watch.enter(stageExecute)
	began := s.now()
	executed := make(barrierCompletion, 1)
	s.submitBarrierForClient(group, executed)
	barrier := <-executed
	watch.enter(stageDisk)
	if errors.Is(barrier.err, ErrQuarantined) {
		return nil, fmt.Errorf("%w: %w", ErrBackup, barrier.err)
	}
	if barrier.err != nil {
		return nil, fmt.Errorf("cannot start the backup: failed to learn from the leader which writes were acknowledged: %w", barrier.err)
	}
	g := watch.group
	status := g.status()
	last := max(status.Applied, barrier.index) // the status may be older than what the state machine has executed
	defer g.pinSnapshot()()
	if history {
		sealed := g.replica.AwaitSeal()
		g.wake()
		select {
		case executed := <-sealed:
			last = max(last, executed)
		case <-g.replica.Ctx.Done():
			return nil, ErrClosed
		}
		// With snapshots on demand, or after a forced replacement of the state, there may be no snapshot for the history to
		// start from. In that case, continue below and take a new one.
		b, err = s.beginHistoryBackup(g, last, began)
		if err == nil {
			return b, nil
		}
		mayLackSnapshot := g.replica.MayLackHistoryBase()
		if !errors.Is(err, replica.ErrNoBackupSnapshot) || !mayLackSnapshot {
			return nil, fmt.Errorf("%w: %w", ErrBackup, err)
		}
	}
	watch.enter(stageSnapshot)
	if err := g.takeBackupSnapshot(paced); err != nil {
		if errors.Is(err, apply.ErrHollow) && !history { // Only the log is known to have the data.
			watch.enter(stageDisk)
			b, historyErr := s.beginHistoryBackup(g, last, began)
			if historyErr == nil {
				return b, nil
			}
			err = errors.Join(err, historyErr)
		}
		isDiskFull := errors.Is(err, persistentlog.ErrNoSpace) || errno.Is(err, syscall.ENOSPC)
		if isDiskFull && !history {
			err = fmt.Errorf("%w; a backup with history (`oarlock backup --history`) needs no new snapshot", err)
		}
		return nil, fmt.Errorf("%w: taking a snapshot: %w", ErrBackup, err)
	}
	watch.enter(stageDisk)
	meta, file, err := s.openBackupSnapshot(group, last)
	if err != nil {
		return nil, err
	}
	b = &openBackup{group: group, began: began, file: file, next: meta.Index + 1, last: max(last, meta.Index)}
	if err := s.writeBackupHeader(b, meta, nil); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return b, nil
}

// barrierCompletion receives the outcome of a barrier, and the last entry that the state machine had executed at that
// point. The index is zero if the server's status already includes that entry.
type barrierCompletion chan struct {
	index raft.Index
	err   error
}

// Complete implements Completion.
func (e barrierCompletion) Complete(_ []byte, err error) { e.CompleteAt(0, nil, err) }

// CompleteAt implements IndexCompletion.
func (e barrierCompletion) CompleteAt(index raft.Index, _ []byte, err error) {
	e <- struct {
		index raft.Index
		err   error
	}{index, err}
}

// beginHistoryBackup opens a backup with as much of the log up to last as this server can provide.
func (s *Server) beginHistoryBackup(g *group, last raft.Index, began time.Time) (_ *openBackup, err error) {
	if err := s.awaitSaved(g, last, savedWaitMax); err != nil {
		return nil, err
	}
	b := &openBackup{group: g.id, began: began, hold: g.replica.HoldLog()}
	defer func() {
		if b.writer == nil {
			b.Close()
		}
	}()
	var base raft.SnapshotMeta
	if base, b.file, err = g.replica.OpenHistoryBase(b.hold, last); err != nil {
		return nil, err
	}
	b.next, b.last = base.Index+1, max(last, base.Index)
	var moments []backup.Moment
	if base.Index <= last {
		if moments, err = g.backupMoments(base, last, began); err != nil {
			return nil, err
		}
	}
	return b, s.writeBackupHeader(b, base, moments)
}

// writeBackupHeader creates the backup's writer, which writes the header.
func (s *Server) writeBackupHeader(b *openBackup, meta raft.SnapshotMeta, moments []backup.Moment) (err error) {
	g, err := s.findGroup(b.group)
	if err != nil {
		return err
	}
	id := s.shared.Identity()
	info := backup.Info{Cluster: id.Cluster, Server: id.Server, Taken: b.began, Snapshot: meta, Last: b.last, Moments: moments}
	info.Application, info.Version = apply.Application(g.replica.Options.StateMachine)
	info.Unnamed, info.History = info.Application == "", g.status().History
	info.Revocations = s.revocations.viewFor(b.group).ForBackup()
	b.log, b.copyBuffer = s.options.Log, make([]byte, backupPieceBytes)
	b.writer, err = backup.NewWriter(&b.written, info)
	return err
}

// openBackupSnapshot opens the newest snapshot. It fails if that snapshot's index is below the given index.
func (s *Server) openBackupSnapshot(group raft.GroupID, applied raft.Index) (meta raft.SnapshotMeta, file io.ReadCloser, err error) {
	g, err := s.findGroup(group)
	if err != nil {
		return meta, nil, err
	}
	for range 3 { // compaction may remove the chosen snapshot before it is opened
		list, listErr := s.options.Snapshots.List(group)
		if len(list) == 0 || list[0].Index < applied {
			return meta, nil, errors.Join(fmt.Errorf("%w: %w", ErrBackup, replica.ErrNoBackupSnapshot), listErr)
		}
		if err := g.replica.CheckServable(list[0].Index); err != nil {
			return meta, nil, fmt.Errorf("%w: %w", ErrBackup, err)
		}
		if file, err = s.options.Snapshots.Open(list[0], 0); !errors.Is(err, persistentlog.ErrNoSnapshot) {
			return list[0], file, err
		}
	}
	return meta, nil, err
}

// Close implements downloads.Source. It closes the snapshot file and allows the backup's log entries to be compacted. b
// may be nil.
func (b *openBackup) Close() {
	if b == nil {
		return
	}
	b.copyBuffer = nil
	b.hold.Release()
	if b.file != nil {
		_ = b.file.Close() // the file was only read, so a failure loses nothing
		b.file = nil
	}
}

// SubmitBackupRead reads one chunk of the backup that has the given number, starting at the given offset, and passes
// the chunk to done. Chunks must be read in order, but the most recent chunk may be requested again. An empty chunk
// marks the end of the backup.
func (s *Server) SubmitBackupRead(group raft.GroupID, number, offset uint64, done Completion) {
	s.backups.Read(group, number, offset, s.pool.run, func(part []byte, err error) { done.Complete(bytes.Clone(part), err) })
}

// appendWriter is an io.Writer that appends to a slice.
type appendWriter []byte

func (w *appendWriter) Write(p []byte) (int, error) {
	*w = append(*w, p...)
	return len(p), nil
}

// Next implements downloads.Source.
func (b *openBackup) Next(buffer []byte) (_ []byte, ended bool, err error) {
	b.written = append(buffer, b.written...) // on the first call, b.written contains the backup's header
	ended = b.file == nil && b.next > b.last
	err = b.writePiece()
	buffer, b.written = b.written, nil
	return buffer, ended, err
}

// writePiece writes the next piece of the backup: some of the state, some entries, or the trailer.
func (b *openBackup) writePiece() error {
	switch {
	case b.file != nil:
		n, err := io.ReadFull(b.file, b.copyBuffer)
		if _, writeErr := b.writer.Write(b.copyBuffer[:n]); writeErr != nil {
			return writeErr
		}
		if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		err = b.file.Close()
		b.file = nil
		return err
	case b.next <= b.last:
		blocks, err := b.log.Blocks(b.group, b.next, b.last+1, backupPieceBytes)
		if errors.Is(err, persistentlog.ErrCompacted) {
			return fmt.Errorf("this server has deleted entry %d from its log before the backup read it; "+
				"repeat the backup at full speed and without a rate limit, or without history: %w", b.next, err)
		}
		for _, block := range blocks {
			if err = b.writer.WriteBlock(block); err != nil {
				return err
			}
			b.next = block.Next()
		}
		return err
	}
	_, err := b.writer.Close()
	return err
}

// pinSnapshot keeps a sync point from removing the newest snapshot, until release is called. Call it before requesting
// the snapshot, and release it once the file is open.
func (g *group) pinSnapshot() (release func()) {
	if !g.replica.AddSnapshotPins(1) {
		return func() {}
	}
	return func() {
		g.replica.AddSnapshotPins(-1)
		g.requestTurn()
	}
}

var errWitnessBackup = fmt.Errorf("%w: %w", ErrBackup, wire.ErrWitness)
