package server

import (
	"context"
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
	// backupsMax is how many backups a server makes at a time, those that are being begun included. Each takes about
	// 2 MiB of memory, and keeps a snapshot's file.
	backupsMax = 8
	// backupIdleTimeout is how long a backup stays open when nobody reads it.
	backupIdleTimeout = time.Minute
	// backupPollInterval lies between two looks at the log.
	backupPollInterval = 20 * time.Millisecond
	// backupPartBytes is the length of the parts in which a backup is read.
	backupPartBytes = 1 << 20
)

// backupRegistry are the backups that clients are reading.
type backupRegistry struct {
	mu     sync.Mutex
	open   map[uint64]*openBackup // nil: it is being begun
	times  atomic.Pointer[BackupTimes]
	closed bool
}

// openBackup makes a backup part by part, as it is read. The latest part is kept, so that it can be read again after
// a lost connection.
type openBackup struct {
	group      raft.GroupID
	mu         sync.Mutex // held while a part is made
	file       io.ReadCloser
	writer     *backup.Writer
	copyBuffer []byte // room for a piece of the file
	buffer     []byte // the latest part, and what follows it
	partBytes  int    // the length of the latest part
	offset     int64  // where it begins
	next       raft.Index
	last       raft.Index // entries from next to last follow the state
	ended      bool
	fullyRead  atomic.Bool // to its end; it is kept in case that the connection was lost with the answer
	idleTimer  *time.Timer
}

// BackupTimes is a function that returns the commit times, where known, of the log entries in the range [first, last].
type BackupTimes func(first, last raft.Index) ([]backup.Moment, error)

// SetBackupTimes sets the source of the commit times that are recorded in backups with history.
func (s *Server) SetBackupTimes(times BackupTimes) { s.backups.times.Store(&times) }

// SubmitBackup starts a backup of a group asynchronously; done receives an encoded wire.ClientBackup. The backup
// contains every write that was acknowledged before the call. If history is true, the backup consists of a snapshot and
// all log entries after it; the server retains two snapshots and uses the older one.
func (s *Server) SubmitBackup(group raft.GroupID, history bool, done Completion) {
	number, err := s.backups.reserve()
	if err != nil {
		done.Complete(nil, err)
		return
	}
	s.pool.run(func() {
		b, err := s.beginBackup(group, history)
		if !s.backups.register(number, b) {
			err = ErrClosed
		}
		var answer []byte
		if err == nil {
			answer, err = wire.EncodeClientValue(wire.ClientBackup{Backup: number})
		}
		done.Complete(answer, err)
	})
}

// beginBackup waits until this server has executed what the leader had committed, and takes a snapshot of that. A
// backup that ended earlier would lack acknowledged writes.
func (s *Server) beginBackup(group raft.GroupID, history bool) (b *openBackup, err error) {
	defer panics.Recover(func() string { return "begin a backup" }, &err)
	ctx := context.Background() // everything ends with the server
	executed := make(barrierCompletion, 1)
	s.SubmitBarrier(group, executed)
	barrier := <-executed
	if barrier.err != nil {
		return nil, fmt.Errorf("cannot start the backup: failed to learn from the leader which writes were acknowledged: %w", barrier.err)
	}
	status := s.group(group).status()
	last := max(status.Applied, barrier.index) // the status may be older than what the state machine has executed
	if history {
		if err := s.awaitSaved(group, last); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrBackup, err)
		}
	}
	if history && status.First == 1 {
		return s.backupWholeLog(group, last)
	}
	if !history {
		if err := s.TakeSnapshot(ctx, group); err != nil {
			return nil, fmt.Errorf("%w: taking a snapshot: %w", ErrBackup, err)
		}
	}
	meta, file, err := s.openBackupSnapshot(group, last, history)
	if err != nil {
		return nil, err
	}
	b = &openBackup{group: group, file: file, next: meta.Index + 1, last: max(last, meta.Index)}
	b.copyBuffer = make([]byte, backupPartBytes/4)
	if err := s.writeBackupHeader(b, meta); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return b, nil
}

// barrierCompletion receives the end of a barrier, with the last entry that the state machine had executed then. The index is
// zero if the server's status includes it already.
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

// awaitSaved waits until the log holds an entry that was executed. The other servers may have been quicker to save it.
func (s *Server) awaitSaved(group raft.GroupID, index raft.Index) error {
	for range int(backupIdleTimeout / backupPollInterval) {
		_, err := s.options.Log.Blocks(group, index, index+1, 1)
		if !errors.Is(err, persistentlog.ErrUnavailable) {
			if errors.Is(err, persistentlog.ErrCompacted) {
				err = nil // a snapshot has it
			}
			return err
		}
		timer, stop := s.clock.NewTimer(backupPollInterval)
		select {
		case <-timer:
		case <-s.group(group).stopped:
			stop()
			return ErrClosed
		}
	}
	return fmt.Errorf("entry %d was executed, but the backup timed out waiting for it to be saved to this server's log", index)
}

// backupWholeLog is for a log that was never cut. It needs no snapshot.
func (s *Server) backupWholeLog(group raft.GroupID, applied raft.Index) (*openBackup, error) {
	loaded, err := s.options.Log.Load(group)
	if err != nil {
		return nil, err
	}
	b := &openBackup{group: group, next: 1, last: applied}
	if err := s.writeBackupHeader(b, emptyStateMeta(group, loaded.Birth)); err != nil {
		return nil, err
	}
	return b, nil
}

// emptyStateMeta describes the state before the first entry.
func emptyStateMeta(group raft.GroupID, birth raft.Birth) raft.SnapshotMeta {
	return raft.SnapshotMeta{Group: group, Membership: birth.Membership, Limits: birth.Limits}
}

// writeBackupHeader writes the first part.
func (s *Server) writeBackupHeader(b *openBackup, meta raft.SnapshotMeta) (err error) {
	id := s.shared.identity
	info := backup.Info{Cluster: id.Cluster, Server: id.Server, Taken: time.Now(), Snapshot: meta, Last: b.last}
	info.Application, info.Version = apply.Application(s.group(b.group).replica.group.StateMachine)
	if times := s.backups.times.Load(); times != nil && b.last > meta.Index {
		if info.Moments, err = (*times)(meta.Index, b.last); err != nil {
			return err
		}
	}
	b.writer, err = backup.NewWriter((*backupBufferWriter)(b), info)
	return err
}

// openBackupSnapshot opens the newest snapshot; for a history the oldest one that the log continues.
func (s *Server) openBackupSnapshot(
	group raft.GroupID, applied raft.Index, history bool,
) (meta raft.SnapshotMeta, file io.ReadCloser, err error) {
	for range 3 { // the one that was found may be removed before it is open
		list, listErr := s.options.Snapshots.List(group)
		first := s.group(group).status().First
		at := -1
		for i, one := range list {
			if i == 0 || history && one.Index+1 >= first {
				at = i
			}
		}
		if at < 0 || !history && list[at].Index < applied {
			return meta, nil, errors.Join(fmt.Errorf("%w: this server has no snapshot on which to base the backup",
				ErrBackup), listErr)
		}
		if file, err = s.options.Snapshots.Open(list[at], 0); !errors.Is(err, persistentlog.ErrNoSnapshot) {
			return list[at], file, err
		}
	}
	return meta, nil, err
}

func (b *openBackup) close() {
	if b.idleTimer != nil {
		b.idleTimer.Stop()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.file != nil {
		_ = b.file.Close() // read only: nothing is lost
		b.file = nil
	}
}

// reserve makes room for one more backup.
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

// register puts a backup in its place, or gives the place back if there is none. It returns false if the server is
// closing.
func (b *backupRegistry) register(number uint64, made *openBackup) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case made == nil:
		delete(b.open, number)
		return true
	case b.closed:
		made.close()
		return false
	}
	made.idleTimer = time.AfterFunc(backupIdleTimeout, func() { b.remove(number) })
	b.open[number] = made
	return true
}

// lookup returns an open backup, whose time begins anew.
func (b *backupRegistry) lookup(number uint64) *openBackup {
	b.mu.Lock()
	defer b.mu.Unlock()
	made := b.open[number]
	if made != nil {
		made.idleTimer.Reset(backupIdleTimeout)
	}
	return made
}

func (b *backupRegistry) remove(number uint64) {
	b.mu.Lock()
	made := b.open[number]
	delete(b.open, number)
	b.mu.Unlock()
	if made != nil {
		made.close()
	}
}

func (b *backupRegistry) close() {
	b.mu.Lock()
	b.closed = true
	open := b.open
	b.open = nil
	b.mu.Unlock()
	for _, made := range open {
		if made != nil {
			made.close()
		}
	}
}
