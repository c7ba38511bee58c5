package replica

import (
	"fmt"
	"io"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// rollbacks is the part of a replica that checks and tracks the steps of a rollback to a backup.
type rollbacks struct {
	basePart
	lastAppended  raft.Index // the latest rollback entry in the log
	lastReported  raft.Index // the latest entry for which EventRollback was emitted
	lastDropsAt   raft.Index // the latest rollback that reportDrops has seen
	storedNext    raft.Index // the end of the log when the replica started
	runningTrials int        // the number of trial restores and replays in the apply queue
	replayedFor   uint64     // the upload for which this server reports what its replay has dropped, or 0
	unused        bool       // a recovery has just created the group empty, and it has had no command or rollback
}

func (b *rollbacks) load(stored *raft.State) error {
	b.unused = stored.Next == 2 && restore.PendingJump(*stored) != 0 // Such a group begins with one no-op.
	b.storedNext = stored.Next
	return nil
}

// noteBlock records an appended block if it is a step of a rollback or has commands.
func (b *rollbacks) noteBlock(block raft.Block) {
	if block.Kind() == raft.KindRollback {
		b.lastAppended = block.First()
	}
	b.unused = b.unused && block.Kind() != raft.KindCommand
}

func (r *Replica) isUploading() bool { return r.applier.OpenUpload() != 0 }

// admitStep reports whether the next proposal, a rollback step, must be appended to the log. If not, admitStep consumes
// the proposal, and answers it either directly or through a job.
func (b *rollbacks) admitStep(in *Inputs) bool {
	r := b.r
	p := &in.proposals[in.proposalsHandled]
	request, err := decodeRollbackStep(p.Command)
	s := request.Step
	if err == nil {
		err = b.checkStep(s, request.State)
	}
	switch {
	case err != nil, s.Op == wire.RollbackCheck:
		result, err := apply.RollbackResult(uint64(r.commit), err)
		r.answer(p.done, result, err)
	case s.Op == wire.RollbackSchema:
		result, err := wire.EncodeClientValue(r.applier.Program().Schema)
		r.answer(p.done, result, err)
	case s.Op == wire.RollbackBegin, s.Op < wire.RollbackTry && s.Upload == r.applier.OpenUpload():
		return true
	default:
		if borrowsMachine(s.Op) {
			b.runningTrials++
		}
		space := r.shared.Space
		request.Snapshot = max(r.snapshots.newestIndex, r.wayBack.detached)
		request.Limit = func(w io.Writer) io.Writer { return spaceLimitedWriter{w, space} }
		if r.snapshots.pointer.IsSyncPoint() {
			request.Snapshot = 0 // use no snapshot file: any file at the sync point's index is about to be removed
		}
		r.addJob(&rollbackJob{applier: r.applier, request: request, done: p.done})
	}
	in.proposalsHandled++
	return false
}

// borrowsMachine reports whether a rollback step temporarily loads the backup's state into the state machine.
func borrowsMachine(op wire.RollbackOp) bool {
	return op == wire.RollbackTry || op == wire.RollbackReplay
}

func decodeRollbackStep(body []byte) (r apply.RollbackRequest, err error) {
	if r.Step, err = wire.DecodeRollback(body); err != nil {
		return r, err
	}
	op := r.Step.Op
	first := op == wire.RollbackBegin || op == wire.RollbackCheck
	switch {
	case op == wire.RollbackCanReplay:
		err = wire.DecodeClientValue(r.Step.Data, &r.Needs)
	case op == wire.RollbackSchema:
	case !first && r.Step.Upload == 0:
		return r, fmt.Errorf("%w: set_back step %s requires an upload id", wire.ErrMalformed, op)
	case first, op == wire.RollbackTry, op == wire.RollbackReplay && len(r.Step.Data) > 0:
		err = wire.DecodeClientValue(r.Step.Data, &r.State)
	}
	if err != nil {
		return r, fmt.Errorf("%w: decoding the backup's metadata: %s", wire.ErrMalformed, err.Error())
	}
	return r, nil
}

// checkStep returns an error if this server must refuse the rollback step now.
func (b *rollbacks) checkStep(s wire.Rollback, state wire.RollbackState) error {
	r := b.r
	switch open := r.applier.OpenUpload(); {
	case r.group.ID == wire.CatalogGroup && r.shared.hasCatalog.Load():
		return fmt.Errorf("%w: the catalog of shards cannot be rolled back, because it would give out group ids again", wire.ErrRollback)
	case r.witness.on && s.Op >= wire.RollbackTry:
		return fmt.Errorf("%w: %w", wire.ErrRollback, wire.ErrWitness)
	case borrowsMachine(s.Op):
		// After a trial restore, the current state is rebuilt from the newest snapshot and the saved log, so both must be ready.
		isStateInUse := r.snapshots.running || r.snapshots.savingState || r.outgoing.hasOpenWork()
		executesUnsaved := r.nextToApply > r.tail.SavedEnd
		if !r.hasState() || isStateInUse || executesUnsaved {
			return fmt.Errorf("%w: this server is saving or restoring its state", wire.ErrBusy)
		}
		return nil
	case s.Op > wire.RollbackTry: // the steps of a replay need no leader
		return nil
	case !r.acceptsRequests():
		return r.notLeaderError()
	case len(s.Data) > 0 && r.node.ReadOnly():
		return r.space.diskFullError()
	case s.Op != wire.RollbackBegin && s.Op != wire.RollbackCheck:
		return nil
	case s.Op == wire.RollbackCheck && open > s.Upload:
		return apply.UploadOpenError(open)
	}
	if !r.upgrades.isCaughtUpLeader() {
		return fmt.Errorf("%w: the leader has not executed its log yet", wire.ErrBusy)
	}
	if err := b.checkNoMemberNeedsSnapshot(); err != nil {
		return err
	}
	if r.upgrades.raisesForBackup(wire.UnpackVersion(state.Version, r.upgrades.own.VersionMax).Version) {
		return fmt.Errorf("%w: the shard is activating the backup's version", wire.ErrBusy)
	}
	if err := b.checkBackupFits(state); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrRollback, err)
	}
	// Require free space for twice the backup's state. If the upload filled the disk, commands would be refused until two
	// more snapshots had allowed the uploaded data to be deleted from the log.
	space := r.shared.Space.lastKnown()
	uploadIsAhead := s.Upload == 0 || state.Replayed
	lacksSpace := space != nil && uint64(max(space.Free, 0))/2 < state.Bytes
	if uploadIsAhead && lacksSpace {
		return fmt.Errorf("%w: the backup's state is %d bytes and each server needs twice that much disk space, but %s has only %d bytes available: free disk space first",
			wire.ErrRollback, state.Bytes, space.Path, space.Free)
	}
	// Require every member to have saved the first entry of this upload, to show that it is running. Reachability is not
	// enough: a server that an earlier trial restore has just stopped still counts as reachable.
	if err := r.node.CheckKindSupported(raft.KindRollback, raft.Index(s.Upload)); err != nil {
		return fmt.Errorf("%w: a rollback requires all members to be available: %w", wire.ErrBusy, err)
	}
	return nil
}

// checkNoMemberNeedsSnapshot returns ErrBusy if snapshots are taken on demand and a reachable member needs one, or soon
// will. No snapshot can be taken during a rollback's upload, so that member could not catch up, and the group might
// lack the majority to finish the upload.
func (b *rollbacks) checkNoMemberNeedsSnapshot() error {
	r := b.r
	if !r.snapshots.onDemand() || r.isUploading() {
		return nil
	}
	retained := r.retention.sizes.compactionIndex(r.snapshots.newestIndex, r.group.SnapshotKeepBytes)
	for _, p := range r.node.Status().Progress {
		isReachable := p.Silent <= r.timeoutMax()
		needsSnapshot := p.State == raft.ProgressSnapshot || p.Match < retained
		if isReachable && needsSnapshot {
			return fmt.Errorf("%w: server %d must catch up before a rollback", wire.ErrBusy, p.ID)
		}
	}
	return nil
}

// checkBackupFits returns an error if the backup belongs to another application or is ahead of the group.
func (b *rollbacks) checkBackupFits(state wire.RollbackState) error {
	if p := b.r.identity.program; state.Application != "" && !p.Accepts(state.Application) {
		return wire.KindOtherApplication.Mark(fmt.Errorf("the backup was made by application %q, but the cluster runs %q: use another backup",
			state.Application, p.Name))
	}
	if err := b.checkBackupVersion(state); err != nil {
		return err
	}
	now, advice := b.r.node.Status(), "make a new cluster from the backup (start.from_backup in the settings file, or `oarlock init --from-backup`)"
	switch {
	case state.Index >= uint64(now.Next) || state.Term > uint64(now.Term):
	case state.Time > now.ClusterTime:
		advice = fmt.Sprintf("try again in %v, or %s", time.Duration(state.Time-now.ClusterTime).Truncate(time.Second)+time.Second, advice)
	default:
		return nil
	}
	return wire.KindBackupAhead.Mark(fmt.Errorf(
		"the backup (entry %d, term %d, cluster time %v) is ahead of the cluster (entry %d, term %d, cluster time %v): %s",
		state.Index, state.Term, time.Duration(state.Time), now.Next-1, now.Term, time.Duration(now.ClusterTime), advice))
}

// checkBackupVersion returns an error if the group or one of its members cannot migrate the backup's state. The trial
// restore makes the same check on each member, but only after the upload.
func (b *rollbacks) checkBackupVersion(state wire.RollbackState) error {
	backup := wire.UnpackVersion(state.Version, b.r.upgrades.own.VersionMax)
	if err := apply.CheckBackupRules(backup, b.r.upgrades.newestRules()); err != nil {
		return err
	}
	programs, _ := b.r.upgrades.memberPrograms()
	for _, p := range programs {
		if p.report != nil && !p.report.implements(backup.Version) {
			return fmt.Errorf("the backup has version %d of the application, but the program on server %d implements %s: "+
				"start a program that also implements version %d", backup.Version, p.id, p.report.describeVersions(), backup.Version)
		}
	}
	return nil
}

// reportFinished emits an event for a rollback that was executed since the last turn.
func (b *rollbacks) reportFinished() {
	b.reportDrops()
	if at := b.r.applier.LastRollback(); at > b.lastReported {
		b.lastReported = at
		if b.unused && b.r.isOnlyVoter() {
			b.r.retention.noteRefill(at)
		}
		b.unused = false
		b.r.snapshots.noteRollback()
		b.r.emitEvent(Event{Kind: EventRollback, Index: at})
	}
}

// reportDrops updates the server's report of dropped data after a rollback, or after an upload has closed.
func (b *rollbacks) reportDrops() {
	if b.replayedFor != 0 && b.replayedFor != b.r.applier.OpenUpload() {
		b.replayedFor = 0
		defer b.r.reportReplayedData(nil) // The rollback's own report must come first, or a status could have neither.
	}
	if at := b.r.applier.LastRollback(); at > b.lastDropsAt {
		b.lastDropsAt = at
		if b.isNew(at) {
			b.r.reportDroppedData(b.r.applier.DroppedByRollback())
		}
	}
}

// addStatus makes the server's report cover every entry that the status shows as applied. The next turn may come much later.
func (b *rollbacks) addStatus(*GroupStatus) {
	if b.r.stopErr == nil {
		b.reportDrops()
	}
}

// isNew reports whether an entry was written while this replica ran. A start or a join also executes old rollbacks,
// perhaps with a later program, and no operator is waiting for their outcome.
func (b *rollbacks) isNew(index raft.Index) bool {
	joinedAt := b.r.lag.catchUpTo
	return index >= b.storedNext && joinedAt != 0 && index > joinedAt
}

// rollbackJob answers a step of a rollback that is not a log entry.
type rollbackJob struct {
	jobResult
	applier *apply.Applier
	request apply.RollbackRequest
	done    Completion
	gaps    apply.Gaps
	dropped map[string]uint64
}

// Lane implements Job.
func (j *rollbackJob) Lane() Lane { return LaneApply }

// Step implements Job.
func (j *rollbackJob) Step() (done bool) {
	j.err = j.applier.AnswerRollback(j.request, j.done)
	if j.request.Step.Op == wire.RollbackReplay {
		j.gaps, j.dropped = j.applier.ReplayGaps(), j.applier.DroppedByReplay()
	}
	return true
}

// Drop implements Job.
func (j *rollbackJob) Drop(why error) {
	j.err = why
	apply.FailCall(j.done, apply.StoppedError(why))
}

func (j *rollbackJob) finish(r *Replica, _ time.Duration) { r.rollbacks.finishJob(j) }

func (b *rollbacks) finishJob(j *rollbackJob) {
	if borrowsMachine(j.request.Step.Op) {
		b.runningTrials--
	}
	if j.err != nil {
		b.r.failRead(j.err)
	} else if b.r.stopErr == nil {
		b.r.findings.reportBackup(j.gaps)
		if len(j.dropped) > 0 {
			b.replayedFor = j.request.Step.Upload
			b.r.reportReplayedData(j.dropped)
		}
	}
}
