package server

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// rollbackState is what a replica's turns know of set-backs.
type rollbackState struct {
	lastAppended  raft.Index // the latest entry of that kind that was given to the log
	lastReported  raft.Index // the latest one that has replaced the state
	runningTrials int        // in the apply lane
	deferredFetch *fetchJob  // its snapshot is installed when the log is no longer pinned
}

func (r *replica) isUploading() bool { return r.applier.OpenUpload() != 0 }

// admitRollbackStep reports whether the next proposal, a step of a set-back, is to be appended. Otherwise it takes the
// proposal and sees to its answer.
func (r *replica) admitRollbackStep(in *inputs) bool {
	p := &in.proposals[in.proposalsHandled]
	s, state, err := decodeRollbackStep(p.Command)
	if err == nil {
		err = r.checkRollbackStep(s, state)
	}
	switch {
	case err != nil, s.Op == wire.SetBackCheck:
		result, err := apply.RollbackResult(uint64(r.commit), err)
		r.answer(p.done, result, err)
	case s.Op == wire.SetBackBegin, s.Op != wire.SetBackTry && s.Upload == r.applier.OpenUpload():
		return true
	default:
		if s.Data = nil; s.Op == wire.SetBackTry {
			r.rollback.runningTrials++
		}
		r.addJob(&rollbackJob{
			applier: r.applier, request: apply.RollbackRequest{Step: s, State: state, Snapshot: r.snapshot.newestIndex}, done: p.done,
		})
	}
	in.proposalsHandled++
	return false
}

func decodeRollbackStep(body []byte) (s wire.SetBack, state wire.SetBackState, err error) {
	if s, err = wire.DecodeSetBack(body); err != nil {
		return s, state, err
	}
	first := s.Op == wire.SetBackBegin || s.Op == wire.SetBackCheck
	if !first && s.Upload == 0 {
		return s, state, fmt.Errorf("%w: set_back step %s requires an upload id", ErrMalformed, s.Op)
	}
	if first || s.Op == wire.SetBackTry {
		if err := wire.DecodeClientValue(s.Data, &state); err != nil {
			return s, state, fmt.Errorf("%w: decoding the backup's metadata: %s", ErrMalformed, err.Error())
		}
	}
	return s, state, nil
}

// checkRollbackStep returns why this server refuses a step now.
func (r *replica) checkRollbackStep(s wire.SetBack, state wire.SetBackState) error {
	switch open := r.applier.OpenUpload(); {
	case s.Op == wire.SetBackTry:
		// The way back from a trial is the newest snapshot and the saved log.
		if !r.restored || !r.restoring.IsZero() || r.snapshot.running || r.nextToApply > r.tail.savedEnd {
			return fmt.Errorf("%w: this server is saving or restoring its state", ErrBusy)
		}
		return nil
	case r.role != raft.RoleLeader:
		return r.notLeaderError()
	case len(s.Data) > 0 && r.node.ReadOnly():
		return r.diskFullError()
	case s.Op != wire.SetBackBegin && s.Op != wire.SetBackCheck:
		return nil
	case s.Op == wire.SetBackCheck && open > s.Upload:
		return apply.UploadOpenError(open)
	}
	if err := r.checkBackupFits(state); err != nil {
		return fmt.Errorf("%w: %w", ErrSetBack, err)
	}
	// Parts that fill the disk stay in the log until two snapshots follow them, and commands are refused meanwhile.
	if room := r.shared.space.lastKnown(); s.Upload == 0 && room != nil && uint64(max(room.Free, 0))/2 < state.Bytes {
		return fmt.Errorf("%w: the backup's state is %d bytes and each server needs twice that much disk space, but %s has only %d bytes available: free disk space first",
			ErrSetBack, state.Bytes, room.Path, room.Free)
	}
	// A server that the last trial has just stopped still counts as reachable, but has not saved the new upload's entry.
	if err := r.node.AllExecute(raft.KindSetBack, raft.Index(s.Upload)); err != nil {
		return fmt.Errorf("%w: restoring a backup requires all members to be available: %w", ErrBusy, err)
	}
	return nil
}

// checkBackupFits refuses a state that does not fit the group.
func (r *replica) checkBackupFits(state wire.SetBackState) error {
	if name, _ := apply.Application(r.group.StateMachine); state.Application != "" && state.Application != name {
		return fmt.Errorf("the backup was made by application %q, but the cluster runs %q: use another backup", state.Application, name)
	}
	if now := r.node.Status(); state.Index >= uint64(now.Next) || state.Term > uint64(now.Term) || state.Time > now.ClusterTime {
		return fmt.Errorf("the backup (entry %d, term %d, cluster time %v) is ahead of the cluster (entry %d, term %d, cluster time %v): "+
			"make a new cluster from the backup with `oarlock init --from-backup`",
			state.Index, state.Term, time.Duration(state.Time), now.Next-1, now.Term, time.Duration(now.ClusterTime))
	}
	return nil
}

// updateRollback does what follows from the apply lane's work on a set-back.
func (r *replica) updateRollback(now time.Duration) {
	s := &r.rollback
	if j := s.deferredFetch; j != nil {
		s.deferredFetch = nil
		r.finishFetch(now, j)
	}
	if at := r.applier.LastRollback(); at > s.lastReported {
		s.lastReported, r.snapshot.wanted = at, true // otherwise a start restores the old state first, and then the new one
		r.emitEvent(Event{Kind: EventSetBack, Index: at})
	}
}
