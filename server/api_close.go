package server

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/text/logqueue"
	"github.com/oarlock/oarlock/raft"
)

// ErrStuck means that Close timed out waiting for a component of the server to stop. You may call Close again.
var ErrStuck = errors.New("server: close: shutdown did not complete in time")

// Close shuts the server down within Options.CloseTimeout. A leader first transfers leadership to the most suitable
// other voter, so that clients with sessions see no errors. The time limit for the transfer is twice the maximum
// election timeout, but at most half of CloseTimeout. If all other voters are still catching up after a restart, the
// limit is three quarters of CloseTimeout instead. Close uses the rest of those three quarters for snapshots of state
// machines that implement statemachine.Inspector, and logs a warning if one does not fit.
//
// Proposals in progress then fail with ErrUnknown, and calls that have not started are rejected. Close cancels long
// jobs, such as writing, fetching, verifying or restoring a snapshot, a backup and a rollback. The state machine gets an
// error from the writer of Snapshot.WriteTo or the reader of Restore within the next 64 KiB, and should return that
// error. A cancelled job is not a failure, and the next start repeats it if necessary. Finally, Close closes the
// transport and the log.
//
// If a system call, the state machine or another component hangs, the log stays open, and Close returns an error that
// matches ErrStuck and identifies the component. In that case you may call Close again. Otherwise, repeated calls
// return the result of the first call.
func (s *Server) Close() error { return s.close(true, true) }

// CloseNow is like Close but neither transfers leadership nor takes snapshots. If this server is the leader, clients must
// wait for an election, as they would after a crash.
func (s *Server) CloseNow() error { return s.close(true, false) }

func (s *Server) close(closeParts, transfer bool) error {
	s.closeMu.Lock()
	defer s.closeMu.Unlock()
	if s.closed {
		return s.closeErr
	}
	end, stopEnd := s.clock.NewTimer(s.options.CloseTimeout)
	defer stopEnd()
	timer, stop := s.clock.NewTimer(s.options.CloseTimeout - min(s.options.CloseTimeout/4, closeGraceMax))
	defer stop()
	c := &shutdownWaiter{timeout: timer, finalTimeout: end}
	if pending := s.unfinishedSteps; pending != nil {
		for _, p := range pending {
			c.wait(p.done, p.describe)
		}
	} else {
		until := s.clock.Now() + s.options.CloseTimeout - s.options.CloseTimeout/4
		if transfer {
			s.transferBeforeClose(c)
			s.snapshotBeforeClose(c, until)
		}
		s.closeErr = s.shutDown(c, closeParts)
		if transfer && !c.timedOut {
			c.waitFor(chans.Go(func() { s.saveLineagesAfterStop(until) }), "a write of a local record has not returned")
		}
	}
	if s.unfinishedSteps = c.awaitUnfinished(); len(s.unfinishedSteps) > 0 {
		logqueue.Of(s.options.Logger).Flush(logFlushTimeout)
		return stuckError(s.unfinishedSteps)
	}
	if closeParts {
		if err := s.options.Log.Close(); err != nil {
			s.closeErr = errors.Join(s.closeErr, fmt.Errorf("cannot close the log: %w", err))
		}
	}
	s.logQueue.Close(logFlushTimeout)
	s.closed = true
	if s.closeErr != nil {
		s.closeErr = fmt.Errorf("server: close: %w", s.closeErr)
	}
	return s.closeErr
}

// shutdownStep is a component that must stop before the log can be closed.
type shutdownStep struct {
	done     <-chan struct{}
	describe func() []error // explains which part is stuck
}

// closeGraceMax limits the part of CloseTimeout that Close reserves for stopping the remaining components after one has
// got stuck.
const closeGraceMax = time.Second

// shutdownWaiter tracks the time limit of one call to Close. Close stops the components in order, under one shared
// timeout. After it fires, Close stops the rest, and waits for all of them until finalTimeout. Without that grace
// period, Close would report components as stuck that have only just been asked to stop.
type shutdownWaiter struct {
	timeout      <-chan time.Time
	finalTimeout <-chan time.Time
	timedOut     bool
	unfinished   []shutdownStep // steps that had not ended at the timeout
}

// wait waits for done until the timeout. If done is still open then, wait records the step as unfinished.
func (c *shutdownWaiter) wait(done <-chan struct{}, why func() []error) bool {
	if !c.timedOut {
		select {
		case <-done:
			return true
		case <-c.timeout:
			c.timedOut = true
		}
	}
	if chans.IsClosed(done) {
		return true
	}
	c.unfinished = append(c.unfinished, shutdownStep{done, why})
	return false
}

func (c *shutdownWaiter) waitFor(done <-chan struct{}, what string, args ...any) bool {
	return c.wait(done, func() []error { return []error{fmt.Errorf(what, args...)} })
}

// awaitUnfinished waits for the unfinished steps until the final timeout, and returns those that are still running.
func (c *shutdownWaiter) awaitUnfinished() []shutdownStep {
	over := false
	return slices.DeleteFunc(c.unfinished, func(e shutdownStep) bool {
		if !over {
			select {
			case <-e.done:
			case <-c.finalTimeout:
				over = true
			}
		}
		return chans.IsClosed(e.done)
	})
}

func stuckError(stuck []shutdownStep) error {
	all := []error{ErrStuck}
	for _, e := range stuck {
		all = append(all, e.describe()...)
	}
	return errors.Join(all...)
}

// shutDown stops all components and waits for them. It returns the error of a component that failed to close.
func (s *Server) shutDown(c *shutdownWaiter, closeParts bool) (failed error) {
	s.mu.Lock()
	s.closing = true
	s.mu.Unlock()
	groups := s.sortedGroups()
	for _, g := range groups {
		g.inbox.Stop(ErrClosed)
		g.wake()
	}
	for _, g := range groups {
		c.waitFor(g.stopped, "group %d is still processing events", g.id)
	}
	c.waitFor(chans.Go(s.clients.Close), "a client connection is still closing")
	if closeParts {
		var err error
		if c.waitFor(chans.Go(func() { err = s.options.Transport.Close() }), "the transport is still closing") && err != nil {
			failed = fmt.Errorf("cannot close the transport: %w", err)
		}
	}
	c.waitFor(chans.Go(s.reservations.Wait), "a group is still being closed or erased")
	s.writer.drain()
	c.waitFor(s.writer.done, "a write to the Raft log has not returned")
	c.waitFor(chans.Go(s.feeds.awaitReads), "a feed is still reading the Raft log")
	s.pool.close()
	c.wait(chans.Go(s.pool.done.Wait), func() []error { return describeRunningJobs(groups) })
	for _, g := range groups {
		c.waitFor(chans.Go(g.replica.Applier.EndQueries), "the state machine of group %d is still running a query or a restore", g.id)
		if !c.timedOut { // after a timeout, a job may still be using the rollback's files
			c.waitFor(chans.Go(g.replica.Applier.DiscardReplay), "group %d is still removing the files of a rollback", g.id)
		}
	}
	s.deadlines.close()
	c.waitFor(chans.Go(s.scheduler.close), "a worker is still processing events")
	s.chunks.close()
	s.backups.Close()
	s.feedSnapshots.Close()
	s.hub.close()
	c.waitFor(s.loggerDone, "a call to the logger has not returned")
	c.waitFor(chans.Go(func() { s.opening <- struct{}{}; <-s.opening }), "a group that is being opened is still blocked reading the Raft log")
	s.doneOnce.Do(func() { close(s.done) })
	return failed
}

// describeRunningJobs returns one error for each background job that keeps the server from closing.
func describeRunningJobs(groups []*group) []error {
	calls := findBlockedCalls()
	all := []error{errors.New("background jobs are still running")}
	for _, g := range groups {
		if g.applyQueue.isRunning() {
			all = append(all, fmt.Errorf("a call to the state machine of group %d has not returned", g.id))
			if call := calls[g.applyQueue.address()].call; call != "" {
				all = append(all, selfWaitError(g.id, call))
			}
		}
		if g.applyQueue.views.isRunning() {
			all = append(all, fmt.Errorf("a query of group %d has not returned", g.id))
		}
		if g.snapshotQueue.isRunning() || g.sendJobs.Load() > 0 {
			all = append(all, fmt.Errorf("a snapshot of group %d is still being written", g.id))
		}
	}
	return all
}

func (l *jobQueue) isRunning() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.running
}

// transferBeforeClose transfers leadership of all groups that this server leads, so that the other servers need not
// wait for an election timeout.
//
// If every successor is still executing its log and cannot serve clients, this server keeps serving until one is ready,
// for up to three quarters of CloseTimeout. Then the most suitable voter takes over. The transfer itself is limited to
// two maximum election timeouts, one for the election and one to learn its result, and to half of CloseTimeout. The
// wait ends at once if no server can take over.
func (s *Server) transferBeforeClose(c *shutdownWaiter) {
	s.shared.Problems.BeginStopping()
	var left sync.WaitGroup
	var timeout time.Duration
	groups := s.sortedGroups()
	for _, g := range groups {
		timeout = max(timeout, 2*g.replica.ElectionTimeout())
	}
	timeout = min(timeout, s.options.CloseTimeout/2)
	successorTimeout := s.options.CloseTimeout*3/4 - timeout
	for _, g := range groups {
		left.Add(1)
		done := waitGroupCompletion{&left}
		s.submitAdmin(g.id, done, func(in *replica.Inputs) { in.ShutDown(successorTimeout, done) })
	}
	timer, stop := s.clock.NewTimer(successorTimeout + timeout)
	defer stop()
	select {
	case <-chans.Go(left.Wait):
	case <-timer: // the remaining requests are completed when their replicas stop
	case <-c.timeout:
		c.timedOut = true
	}
}

// waitGroupCompletion counts completed requests. It ignores their outcomes, because the server closes in any case.
type waitGroupCompletion struct{ wg *sync.WaitGroup }

// Complete implements Completion.
func (l waitGroupCompletion) Complete([]byte, error) { l.wg.Done() }

// isStopping reports whether Close was called.
func (s *Server) isStopping() bool { return s.shared.Problems.IsStopping() }

// closeSnapshotsMax is the number of groups that work at once. It bounds the work that is left when the time is up.
const closeSnapshotsMax = 8

// closeAnswer tells Close whether a group has had enough time.
type closeAnswer struct {
	group raft.GroupID
	err   error
	to    chan<- closeAnswer
}

// Complete implements Completion.
func (a closeAnswer) Complete(_ []byte, err error) {
	a.err = err
	a.to <- a
}

// snapshotBeforeClose lets the replicas protect their latest entries, and warns of those for which the time is too short.
// It begins with the groups that a restart would replay the most entries for.
func (s *Server) snapshotBeforeClose(c *shutdownWaiter, until time.Duration) {
	groups := slices.DeleteFunc(slices.Clone(s.sortedGroups()), func(g *group) bool { return !g.replica.Applier.Program().IsLayer() })
	replayBytes := make(map[raft.GroupID]int64, len(groups))
	measure := func() {
		for _, g := range groups {
			replayBytes[g.id] = g.replica.ReplayBytes()
		}
	}
	if len(groups) == 0 || !c.waitFor(chans.Go(measure), "a group is still processing events") {
		return
	}
	slices.SortStableFunc(groups, func(a, b *group) int { return cmp.Compare(replayBytes[b.id], replayBytes[a.id]) })
	inTime := s.requestCloseSnapshots(groups, until)
	skipped := slices.DeleteFunc(groups, func(g *group) bool {
		hadTime, asked := inTime[g.id]
		neededNoTime := !asked && replayBytes[g.id] == 0
		return hadTime || neededNoTime
	})
	if len(skipped) > 0 {
		s.hub.publish([]Event{{Kind: EventProblem, Group: skipped[0].id, Err: fmt.Errorf("%w in %d of %d groups, so the next program "+
			"executes their latest entries again; raise that setting, or run `oarlock snapshot` before an upgrade",
			replica.ErrNoTimeForSnapshot, len(skipped), len(replayBytes))}})
	}
}

// requestCloseSnapshots reports, for each group that it has asked, whether the time was enough.
func (s *Server) requestCloseSnapshots(groups []*group, until time.Duration) map[raft.GroupID]bool {
	request := replica.CloseSnapshotRequests(until, s.writer.recentSyncTime())
	inTime, answers := make(map[raft.GroupID]bool), make(chan closeAnswer, closeSnapshotsMax)
	timer, stop := s.clock.NewTimer(max(0, until-s.clock.Now()))
	defer stop()
	for batch := range slices.Chunk(groups, closeSnapshotsMax) {
		for _, g := range batch {
			inTime[g.id] = false
			done := closeAnswer{group: g.id, to: answers}
			s.submitAdmin(g.id, done, func(in *replica.Inputs) { request(in, done) })
		}
		for range batch {
			select {
			case a := <-answers:
				inTime[a.group] = !errors.Is(a.err, replica.ErrNoTimeForSnapshot)
			case <-timer: // the remaining requests are completed when their replicas stop
				return inTime
			}
		}
	}
	return inTime
}

// saveLineagesAfterStop writes what the first few groups have not written yet, if the time until then surely suffices. The
// replicas must have stopped.
func (s *Server) saveLineagesAfterStop(until time.Duration) {
	left, needed := closeSnapshotsMax, 2*replica.SyncsPerFile*s.writer.recentSyncTime()
	for _, g := range s.sortedGroups() {
		if left == 0 || s.clock.Now()+needed >= until {
			return
		}
		if g.replica.SaveLineage() {
			left--
		}
	}
}
