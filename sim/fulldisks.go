package sim

import (
	"errors"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Full disks: servers that keep the same data fill up together. Here they do, alone, at the end of a run, so that it
// can be said exactly what must come of it. The disks themselves take everything: what is tried is that nothing comes
// that would not fit.

// setDiskFull tells all replicas of a server whether there is room beyond the reserve.
func (h *host) setDiskFull(full bool) {
	state := persistentlog.RoomState{Path: "disk", Free: 1 << 30, Reserve: 1 << 20, ReserveMax: 1 << 20}
	if full {
		state = persistentlog.RoomState{Path: "disk", Reserve: 1 << 20, ReserveMax: 1 << 20, Full: true, Low: true, Missing: 1 << 20}
	}
	for _, r := range h.replicas {
		r.in.Room(state)
		r.scheduleTurn()
	}
}

// checkFullDisks has the disks of the first group's servers become full.
func (w *world) checkFullDisks() {
	if w.failure != nil {
		return
	}
	leader := w.leaderOf(0)
	var voters []*host
	for _, v := range w.oracle.groups[0].committedMembership().Membership.Voters {
		h := w.hostOf(v)
		if !h.hasIntactStore() || !h.up {
			return // each of them may be needed
		}
		voters = append(voters, h)
	}
	if leader == nil || len(voters) < 3 {
		return
	}
	if w.plan.Seed/5%2 == 0 {
		w.checkFullLeaderDisk(leader)
	} else {
		w.checkAllDisksFull(leader, voters)
	}
	for _, h := range voters {
		if h.up {
			h.setDiskFull(false)
		}
	}
	w.runUntil(w.now + w.plan.ElectionTimeoutMax)
	w.checkCommandsResume()
}

// checkFullLeaderDisk fills the leader's disk alone: who has room leads then, and no command is refused.
func (w *world) checkFullLeaderDisk(leader *replica) {
	timeout := w.plan.ElectionTimeoutMax
	w.runUntil(w.now + timeout) // it has heard from the others how far they are
	if leader != w.leaderOf(0) {
		return // it had a reason of its own
	}
	w.traceBoth("the disk of server %v is full, and that server is the leader", leader.h)
	leader.h.setDiskFull(true)
	w.waitFor(reactionTimeouts*timeout, checkLeaderHasSpace, func() string {
		if r := w.leaderOf(0); r == nil || r == leader {
			return sprintf("group 1 has no leader other than server %v, whose disk is full, although others have free space", leader.h)
		}
		return ""
	})
	if w.failure != nil {
		return
	}
	w.countSituation(sawFullLeader)
	w.runUntil(w.now + timeout) // the new leader knows of the full disk, too
	if k := w.tryCommand(timeout); k != nil && errors.Is(k.err, server.ErrDiskFull) {
		w.fail(checkDiskFullRefusal, "group 1: a command is refused because the disk of one server is full: %s", firstLine(k.err))
	}
}

// tryCommand has whoever leads execute a command, and returns it when its time is over.
func (w *world) tryCommand(within time.Duration) *op {
	if w.failure != nil || w.leaderOf(0) == nil {
		return nil
	}
	k := w.probeGroup(0, CallAppend)
	w.runUntil(w.now + within)
	return k
}

// checkAllDisksFull fills all disks. New commands are refused, and everything else goes on: sessions, elections and reads.
func (w *world) checkAllDisksFull(leader *replica, voters []*host) {
	timeout := w.plan.ElectionTimeoutMax
	w.traceBoth("all disks of group 1 are full")
	for _, h := range voters {
		h.setDiskFull(true)
	}
	w.runUntil(w.now + timeout) // the leader is told with the answers to its heartbeats
	if w.failure != nil || leader != w.leaderOf(0) {
		return
	}
	kept := new(keepAliveCompletion)
	leader.in.Propose(server.Proposal{Group: leader.group, Kind: raft.KindSession, Session: 1, Keep: true}, kept)
	if k := w.tryCommand(timeout); k != nil && !errors.Is(k.err, server.ErrDiskFull) {
		w.fail(checkDiskFullRefusal, "group 1: all disks are full, but a command is not refused with a disk-full error: %s", firstLine(k.err))
		return
	}
	if errors.Is(kept.err, server.ErrDiskFull) {
		w.fail(checkDiskFullRefusal, "group 1: all disks are full, and a session keep-alive is refused")
		return
	}
	w.countSituation(sawFullGroup)
	w.waitFor(reactionTimeouts*timeout, checkFullDisksServeReads, func() string {
		if !kept.done && leader == w.leaderOf(0) {
			return "group 1: all disks are full, and a session keep-alive is still waiting for its log entry"
		}
		return ""
	})
	if w.failure != nil || leader != w.leaderOf(0) {
		return
	}
	leader.h.crash(reactionTimeouts * timeout)
	w.waitFor(reactionTimeouts*timeout, checkFullDisksServeReads, func() string {
		if r := w.leaderOf(0); r == nil || r == leader {
			return "group 1 has no leader, because all disks are full"
		}
		return ""
	})
	if w.failure != nil {
		return
	}
	reads := []*op{w.probeGroup(0, CallRead)}
	w.waitFor(reactionTimeouts*timeout, checkFullDisksServeReads, func() string { return describeUnanswered(reads) })
}

// keepAliveCompletion is the Completion of a session that is kept.
type keepAliveCompletion struct {
	done bool
	err  error
}

// Complete implements server.Completion.
func (k *keepAliveCompletion) Complete(_ []byte, err error) { k.done, k.err = true, err }

// checkCommandsResume demands that commands are taken again when there is room, without anybody's doing.
func (w *world) checkCommandsResume() {
	w.waitFor(leaderWaitTimeouts*w.plan.ElectionTimeoutMax, checkLeaderElected, w.missingLeader)
	if k := w.tryCommand(w.plan.ElectionTimeoutMax); k != nil && errors.Is(k.err, server.ErrDiskFull) {
		w.fail(checkResumesWithSpace, "group 1: there is free disk space again, but a command is refused: %s", firstLine(k.err))
	}
}
