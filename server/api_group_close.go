package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// CloseGroup stops this server's replica of a group, and keeps its data. A leader first transfers leadership. When
// CloseGroup returns nil, the server makes no more calls to the group's state machine, and OpenGroup can open the group
// again with a new state machine. If the group is not open, CloseGroup does nothing. The default group cannot be closed.
//
// The server stays a member, so the group counts it as down. Pending calls fail as they do in Close, and later ones with
// ErrNoGroup. If ctx ends first, the replica may have stopped; call CloseGroup again.
func (s *Server) CloseGroup(ctx context.Context, id raft.GroupID) error {
	err := s.withGroupReserved(ctx, id, func() error {
		if err := s.checkOwnID(id); err != nil {
			return err
		}
		if g := s.group(id); g != nil {
			_, err := s.closeGroup(ctx, g)
			return err
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("server: close group %d: %w", id, err)
	}
	return nil
}

// withGroupReserved runs work while no other call can open, close or erase the group, and Close cannot close the log.
func (s *Server) withGroupReserved(ctx context.Context, id raft.GroupID, work func() error) error {
	if id <= raft.DefaultGroup {
		return fmt.Errorf("%w: the id must be greater than that of the default group, which runs until the server is closed", ErrMalformed)
	}
	select {
	case s.opening <- struct{}{}: // An OpenGroup that has already read the log must finish first.
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	s.mu.Lock()
	err := s.checkCanUse(id)
	if err == nil {
		s.reserved[id] = true
		s.reservations.Add(1)
	}
	s.mu.Unlock()
	<-s.opening
	if err != nil {
		return err
	}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.reserved, id)
		s.reservations.Done()
	}()
	return work()
}

// closeGroup stops a replica, waits for its jobs, and takes it out of the server. It returns the replica's last status.
func (s *Server) closeGroup(ctx context.Context, g *group) (last GroupStatus, err error) {
	if !g.leaving.Load() {
		if !g.noSuccessor.Load() {
			s.transferBeforeStop(ctx, g)
		}
		g.closedCommit = g.replica.LogState().SavedCommit // read this now, because the replica forgets what it has saved when it stops
		s.groups.beginRemoval(g)
		g.inbox.Stop(ErrClosed)
		g.wake()
	}
	if err := s.awaitJobs(ctx, g); err != nil {
		return last, err
	}
	last = g.status()
	// Save the commit index, which is otherwise stored only with the next save. Without it, the stored log may not show
	// that this server's removal is committed.
	if err := s.saveCommit(g.id, g.closedCommit); err != nil {
		return last, err
	}
	s.unopened.set(g.id, last.Born && !last.Removed)
	s.groups.remove(g)
	s.setPeers(g, nil)
	s.shared.ForgetClosed(g.id)
	return last, nil
}

// transferBeforeStop gives a leader two election timeouts to transfer leadership. The group is closed in any case.
func (s *Server) transferBeforeStop(ctx context.Context, g *group) {
	left := make(barrierCompletion, 1)
	s.submitAdmin(g.id, left, func(in *replica.Inputs) { in.ShutDown(0, left) })
	timer, stop := s.clock.NewTimer(2 * g.replica.ElectionTimeout())
	defer stop()
	select {
	case <-left:
	case <-timer:
	case <-ctx.Done():
	}
}

// jobPollInterval is how often closeGroup checks whether the jobs of a stopped replica have ended.
const jobPollInterval = 2 * time.Millisecond

// awaitJobs waits until a replica has stopped, and nothing uses its state machine or writes to its storage.
func (s *Server) awaitJobs(ctx context.Context, g *group) error {
	await := func(done <-chan struct{}, what string) error {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("%w: %s; call again", context.Cause(ctx), what)
		}
	}
	if err := await(g.stopped, "the replica is still processing events"); err != nil {
		return err
	}
	g.replica.TurnMu.Lock()
	fetched := g.fetchDone
	g.replica.TurnMu.Unlock()
	if fetched != nil {
		if err := await(fetched, "a snapshot is still being fetched"); err != nil {
			return err
		}
	}
	for g.hasUnfinishedJobs() {
		timer, stop := s.clock.NewTimer(jobPollInterval)
		select {
		case <-timer:
		case <-ctx.Done():
			stop()
			return fmt.Errorf("%w: a call to the state machine or to the disk has not returned; call again", context.Cause(ctx))
		}
	}
	if g.released == nil {
		g.released = chans.Go(func() {
			g.replica.Applier.EndQueries()
			g.replica.Applier.DiscardReplay()
		})
	}
	return await(g.released, "the state machine is still running a query")
}

// hasUnfinishedJobs reports whether a job other than a snapshot's download may still use the state machine or the storage.
func (g *group) hasUnfinishedJobs() bool {
	queueRuns := g.applyQueue.isRunning() || g.queryQueue.isRunning() || g.snapshotQueue.isRunning()
	queueRuns = queueRuns || g.applyQueue.views.isRunning() // Only the apply queue starts those goroutines.
	return queueRuns || g.sendJobs.Load() > 0 || g.savesPending.Load() > 0
}

// saveCommit raises the stored commit index of a group that has no running replica.
func (s *Server) saveCommit(id raft.GroupID, commit raft.Index) error {
	stored, err := s.loadGroup(id)
	if err != nil || commit <= max(stored.Commit, stored.Snapshot.Index) || commit >= stored.Next {
		return err
	}
	return s.writer.saveNow(persistentlog.Update{Group: id, Commit: commit})
}

// loadGroup reads the stored state of a group that has no running replica.
func (s *Server) loadGroup(id raft.GroupID) (stored persistentlog.State, err error) {
	defer panics.Recover(func() string { return "load the group" }, &err)
	if stored, err = s.options.Log.Load(id); errors.Is(err, persistentlog.ErrDamaged) {
		s.stopAfterStoreFailure(err)
	}
	return stored, err
}

// EraseGroup closes a group, and deletes the group's snapshots and committed entries from this server. The server must know that
// it was removed from the group (GroupStatus.Removed). Otherwise the error matches ErrChangeUnsafe, and nothing is deleted. If
// the call fails or the process ends, call it again. If the store has no data for the group, the call does nothing.
//
// If the state machine has its own storage, delete that after EraseGroup has returned nil. The server never uses that
// state again.
//
// The store keeps the group's bootstrap record, its vote and the position of its log, so it never bootstraps the group
// again, whatever GroupOptions.Founders says. To make the server a member again, open the group and add the server.
func (s *Server) EraseGroup(ctx context.Context, id raft.GroupID) error {
	if err := s.withGroupReserved(ctx, id, func() error { return s.eraseGroup(ctx, id) }); err != nil {
		return fmt.Errorf("server: erase group %d: %w", id, err)
	}
	return nil
}

func (s *Server) eraseGroup(ctx context.Context, id raft.GroupID) error {
	if err := s.checkOwnID(id); err != nil {
		return err
	}
	removed := false
	if g := s.group(id); g != nil {
		if err := g.replica.CheckErasable(); err != nil {
			return err
		}
		// Check the removal again after the replica has stopped, because the server may have been added back in the meantime.
		last, err := s.closeGroup(ctx, g)
		if err != nil {
			return err
		}
		if removed = last.Removed; last.Born && !removed {
			return fmt.Errorf("%w; it was added again during this call, so open the group again", replica.ErrStillMember)
		}
	}
	return s.noteErasure(id, s.shared.EraseStored(id, removed, s.writer.saveNow))
}

// noteErasure records the outcome of erasing a stored group, and returns its error.
func (s *Server) noteErasure(id raft.GroupID, err error) error {
	if s.shared.FinishErasure(id, err) {
		s.stopAfterStoreFailure(err)
	}
	if err == nil {
		s.unopened.set(id, false)
		s.awaited.set(id, false, s.clock.Now())
	}
	return err
}
