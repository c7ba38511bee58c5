package server

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

const (
	// backupsMax limits the concurrent backups of a server, including those that are starting. Each one uses about 2
	// MiB of memory and keeps a snapshot file open.
	backupsMax = 8
	// backupIdleTimeout is how long a backup stays open without being read.
	backupIdleTimeout = time.Minute
	// backupPartBytes is the length of the parts in which a backup is read.
	backupPartBytes = 1 << 20
)

// backupRegistry holds the backups that clients are reading.
type backupRegistry struct {
	mu     sync.Mutex
	open   map[uint64]*openBackup // the value is nil while the backup is starting
	times  atomic.Pointer[BackupTimes]
	closed bool
	pacer  backupPacer
}

// openBackup produces a backup part by part, as the client reads it. The latest part is kept, so that the client can
// read it again after losing its connection.
type openBackup struct {
	group raft.GroupID
	began time.Time // the backup has every write that was acknowledged before this time
	// busy is held while a part is produced. A request pauses with it held, and waiters get it in order. A request from a
	// lost connection therefore cannot fall behind those of the next connection.
	busy       chan struct{}
	pace       *readPace // nil at full speed
	hold       *logHold  // nil without history
	file       io.ReadCloser
	writer     *backup.Writer
	copyBuffer []byte // used to copy from the snapshot file
	buffer     []byte // the latest part, followed by the beginning of the next one
	partBytes  int    // the length of the latest part
	offset     int64  // the position of the latest part in the backup
	next       raft.Index
	last       raft.Index // the entries from next to last remain to be written
	ended      bool
	savedState bool        // the backup is a saved state, which a quarantined replica may serve
	fullyRead  atomic.Bool // the backup stays open, because the last response may have been lost
	idleTimer  *time.Timer
	feed       *wire.FeedSnapshot // set if this is the snapshot of a feed, which has no writer
}

// BackupTimes is a function that returns the commit times, where known, of the log entries in the range [first, last].
type BackupTimes func(first, last raft.Index) ([]backup.Moment, error)

// SetBackupTimes sets a source of times for the entries of the default group that release 0.2.0 has written. Later
// entries have their times in the log.
func (s *Server) SetBackupTimes(times BackupTimes) { s.backups.times.Store(&times) }

// SubmitBackup starts a backup of a group asynchronously; done receives an encoded wire.ClientBackup. The backup
// contains every write that was acknowledged before the call. If history is true, the backup consists of a snapshot and
// all log entries after it; the server uses the oldest snapshot from which its log continues.
//
// The backup runs at full speed. client.Client.Backup makes one that yields to commands.
func (s *Server) SubmitBackup(group raft.GroupID, history bool, done Completion) {
	s.submitNewBackup(group, history, false, done)
}

func (s *Server) submitNewBackup(group raft.GroupID, history, paced bool, done Completion) {
	s.submitBackup(group, done, func(w *backupWatch) (*openBackup, error) {
		b, err := s.beginBackup(group, history, paced, w)
		if err == nil && paced {
			b.pace = w.group.newReadPace(b)
		}
		return b, err
	})
}

// submitBackup calls begin in the background, registers the backup, and passes its number to done.
func (s *Server) submitBackup(group raft.GroupID, done Completion, begin func(*backupWatch) (*openBackup, error)) {
	s.submitDownload(&s.backups, group, done, begin)
}

// submitDownload is submitBackup for any registry.
func (s *Server) submitDownload(registry *backupRegistry, group raft.GroupID, done Completion, begin func(*backupWatch) (*openBackup, error)) {
	g, err := s.findGroup(group)
	var number uint64
	if err == nil {
		number, err = registry.reserve()
	}
	if err != nil {
		done.Complete(nil, err)
		return
	}
	s.pool.run(func() {
		watch, finished := &backupWatch{group: g}, make(chan struct{})
		s.pool.run(func() { watch.run(g, finished, done) })
		b, err := begin(watch)
		close(finished)
		if !registry.register(number, b) {
			err = ErrClosed
		}
		if !watch.claim() {
			registry.remove(number)
			return
		}
		var answer []byte
		if err == nil && b.feed != nil {
			b.feed.Snapshot = number
			answer, err = wire.EncodeClientValue(b.feed)
		} else if err == nil {
			answer, err = wire.EncodeClientValue(wire.ClientBackup{Backup: number})
		}
		done.Complete(answer, err)
	})
}

// takeBackupSnapshot is like TakeSnapshot, but the snapshot can be paced.
func (g *group) takeBackupSnapshot(paced bool) error {
	taken := make(barrierCompletion, 1)
	var done Completion = taken
	if paced {
		done = pacedCall{taken}
	}
	if err := g.inbox.addSnapshotRequest(done); err != nil {
		return err
	}
	g.wake()
	return (<-taken).err
}

// beginBackup opens a backup. It first waits until this server has executed everything that the leader had committed,
// because the backup must contain all acknowledged writes. Closing the server ends the waits.
func (s *Server) beginBackup(group raft.GroupID, history, paced bool, watch *backupWatch) (b *openBackup, err error) {
	defer panics.Recover(func() string { return "begin a backup" }, &err)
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
		// With snapshots on demand, there may be no earlier state. The history then begins at a new snapshot.
		b, err = s.beginHistoryBackup(g, last, began)
		if err == nil {
			return b, nil
		} else if !errors.Is(err, errNoBackupSnapshot) || !g.replica.snapshotsOnDemand() {
			return nil, fmt.Errorf("%w: %w", ErrBackup, err)
		}
	}
	watch.enter(stageSnapshot)
	if err := g.takeBackupSnapshot(paced); err != nil {
		return nil, fmt.Errorf("%w: taking a snapshot: %w", ErrBackup, err)
	}
	watch.enter(stageDisk)
	meta, file, err := s.openBackupSnapshot(group, last)
	if err != nil {
		return nil, err
	}
	b = &openBackup{group: group, began: began, file: file, next: meta.Index + 1, last: max(last, meta.Index)}
	b.copyBuffer = make([]byte, backupPartBytes/4)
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
	b := &openBackup{group: g.id, began: began, hold: g.holdLog(), copyBuffer: make([]byte, backupPartBytes/4)}
	defer func() {
		if b.writer == nil {
			b.release()
		}
	}()
	var base raft.SnapshotMeta
	if base, b.file, err = g.openHistoryBase(b.hold, last); err != nil {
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
	id := s.shared.identity
	info := backup.Info{Cluster: id.Cluster, Server: id.Server, Taken: b.began, Snapshot: meta, Last: b.last, Moments: moments}
	info.Application, info.Version = apply.Application(g.replica.group.StateMachine)
	info.Unnamed, info.History = info.Application == "", g.status().History
	b.writer, err = backup.NewWriter((*backupBufferWriter)(b), info)
	return err
}

// openBackupSnapshot opens the newest snapshot, which must include the entry applied.
func (s *Server) openBackupSnapshot(group raft.GroupID, applied raft.Index) (meta raft.SnapshotMeta, file io.ReadCloser, err error) {
	g, err := s.findGroup(group)
	if err != nil {
		return meta, nil, err
	}
	for range 3 { // compaction may remove the chosen snapshot before it is opened
		list, listErr := s.options.Snapshots.List(group)
		if len(list) == 0 || list[0].Index < applied {
			return meta, nil, errors.Join(fmt.Errorf("%w: %w", ErrBackup, errNoBackupSnapshot), listErr)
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

var errNoBackupSnapshot = errors.New("this server has no snapshot on which to base the backup")

func (b *openBackup) close() {
	if b.idleTimer != nil {
		b.idleTimer.Stop()
	}
	b.busy <- struct{}{}
	defer func() { <-b.busy }()
	b.release()
}

// release closes the snapshot file and ends the hold of the log.
func (b *openBackup) release() {
	b.hold.release()
	if b.file != nil {
		_ = b.file.Close() // the file was only read, so a failure loses nothing
		b.file = nil
	}
}

// reserve allocates the number for a new backup, unless the server is at its limit.
func (b *backupRegistry) reserve() (uint64, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return 0, ErrClosed
	}
	making := 0
	for _, one := range b.open {
		if one == nil || !one.fullyRead.Load() {
			making++
		}
	}
	if making >= backupsMax {
		return 0, fmt.Errorf("%w: this server is already making %d backups, which is the limit; try again later (idle backups expire after %v)",
			ErrBusy, making, backupIdleTimeout)
	}
	for {
		number := rand.Uint64()
		if _, taken := b.open[number]; !taken && number != 0 {
			b.open[number] = nil
			return number, nil
		}
	}
}

// register stores a started backup under its reserved number. If made is nil, register releases the number instead. It
// returns false if the server is closing.
func (b *backupRegistry) register(number uint64, opened *openBackup) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if opened == nil {
		delete(b.open, number)
		return true
	}
	if opened.busy = make(chan struct{}, 1); b.closed {
		opened.close()
		return false
	}
	opened.idleTimer = time.AfterFunc(backupIdleTimeout, func() { b.remove(number) })
	b.open[number] = opened
	return true
}

// lookup returns an open backup, or nil, and restarts the backup's idle timer.
func (b *backupRegistry) lookup(number uint64) *openBackup {
	b.mu.Lock()
	defer b.mu.Unlock()
	opened := b.open[number]
	if opened != nil {
		opened.idleTimer.Reset(backupIdleTimeout)
	}
	return opened
}

func (b *backupRegistry) remove(number uint64) {
	b.mu.Lock()
	opened := b.open[number]
	delete(b.open, number)
	b.mu.Unlock()
	if opened != nil {
		opened.close()
	}
}

func (b *backupRegistry) close() {
	b.mu.Lock()
	b.closed = true
	open := b.open
	b.open = nil
	b.mu.Unlock()
	for _, opened := range open {
		if opened != nil {
			opened.close()
		}
	}
}

// SubmitBackupRead reads one chunk of the backup that has the given number, starting at the given offset, and passes
// the chunk to done. Chunks must be read in order, but the most recent chunk may be requested again. An empty chunk
// marks the end of the backup.
func (s *Server) SubmitBackupRead(group raft.GroupID, number, offset uint64, done Completion) {
	s.lendBackupPart(&s.backups, group, number, offset, func(part []byte, err error) { done.Complete(bytes.Clone(part), err) })
}

// lendBackupPart is like SubmitBackupRead, but the part is valid only until use returns. Allocating each part would
// create as much garbage as the state is large, and with a large heap the collector would let all of it accumulate.
func (s *Server) lendBackupPart(registry *backupRegistry, group raft.GroupID, number, offset uint64, use func(part []byte, err error)) {
	b := registry.lookup(number)
	if b == nil || b.group != group {
		use(nil, fmt.Errorf("%w: backup %d is not open here: the server was restarted, or the backup expired after being idle for %v; "+
			"begin a new backup",
			ErrBackup, number, backupIdleTimeout))
		return
	}
	s.pool.run(func() {
		var err error
		produce := func() {
			var part []byte
			if part, err = s.readBackup(b, int64(offset)); err == nil {
				use(part, nil)
			}
		}
		b.busy <- struct{}{}
		if b.pace != nil && !b.ended {
			b.pace.produce(produce)
		} else {
			produce()
		}
		<-b.busy
		if err != nil {
			registry.remove(number)
			use(nil, err)
		}
	})
}

// backupBufferWriter is an io.Writer that appends to the buffer of an openBackup.
type backupBufferWriter openBackup

func (b *backupBufferWriter) Write(p []byte) (int, error) {
	b.buffer = append(b.buffer, p...)
	return len(p), nil
}

// readBackup returns the part at offset. The caller holds b.busy.
func (s *Server) readBackup(b *openBackup, offset int64) (part []byte, err error) {
	defer panics.Recover(func() string { return "read a backup" }, &err)
	g, err := s.findGroup(b.group)
	if err != nil {
		return nil, err
	}
	if err := g.replica.applier.Refusal(); err != nil && !b.savedState {
		return nil, fmt.Errorf("%w: %w", ErrBackup, err)
	}
	switch offset {
	case b.offset + int64(b.partBytes):
	case b.offset:
		return b.buffer[:b.partBytes], nil
	default:
		return nil, fmt.Errorf("%w: a backup must be read in order: expected offset %d, got %d",
			ErrMalformed, b.offset+int64(b.partBytes), offset)
	}
	b.buffer, b.offset, b.partBytes = append(b.buffer[:0], b.buffer[b.partBytes:]...), offset, 0
	for len(b.buffer) < backupPartBytes && !b.ended {
		if err := s.extendBackup(b); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrBackup, err)
		}
	}
	if b.partBytes = min(len(b.buffer), backupPartBytes); b.partBytes == 0 {
		b.buffer, b.copyBuffer = nil, nil
		b.fullyRead.Store(true)
	}
	return b.buffer[:b.partBytes], nil
}

// extendBackup appends the next piece of a backup to its buffer: some of the state, some entries, or the trailer.
func (s *Server) extendBackup(b *openBackup) error {
	switch {
	case b.feed != nil:
		return b.extendFeedSnapshot()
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
		blocks, err := s.options.Log.Blocks(b.group, b.next, b.last+1, backupPartBytes/4)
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
	b.ended = true
	b.release()
	_, err := b.writer.Close()
	return err
}
