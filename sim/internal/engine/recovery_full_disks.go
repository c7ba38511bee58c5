package engine

import (
	"errors"
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Servers that store the same data tend to fill their disks at the same time. The checks in this file test that at the
// end of a run, without other faults, so that the expected outcome can be checked exactly. The simulated disks still
// accept every write. The checks verify that servers refuse the commands that would not fit.

// setDiskFull reports to all replicas of a server whether the disk has free space beyond the reserve.
func (h *host) setDiskFull(full bool) {
	state := persistentlog.SpaceState{Path: "disk", Free: 1 << 30, Reserve: 1 << 20, ReserveMax: 1 << 20}
	if full {
		state = persistentlog.SpaceState{Path: "disk", Reserve: 1 << 20, ReserveMax: 1 << 20, Full: true, Low: true, Missing: 1 << 20}
	}
	for _, r := range h.replicas {
		r.inputs.Room(state)
		r.scheduleTurn()
	}
}

// checkFullDisks fills the disk of the first group's leader, or the disks of all its voters, and then frees them again.
func (w *world) checkFullDisks() {
	if w.failure != nil {
		return
	}
	leader := w.leaderOf(0)
	var voters []*host
	for _, v := range w.oracle.groups[0].committedMembership().Membership.Voters {
		h := w.hostOf(v)
		if !h.hasIntactStore() || !h.up {
			return // Skip this scenario unless every voter is up and intact, because its checks may need them all.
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
	// Let the leader hear of the free space. A quiet leader needs a slot for that, which other groups may hold for one timeout each.
	w.runUntil(w.now + time.Duration(1+(w.plan.Groups-1)/w.plan.slots())*w.plan.ElectionTimeoutMax)
	w.checkCommandsResume()
}

// checkFullLeaderDisk fills only the leader's disk. A server with free space must take over, and no command may be
// refused.
func (w *world) checkFullLeaderDisk(leader *replica) {
	timeout := w.plan.ElectionTimeoutMax
	w.runUntil(w.now + timeout) // Let the leader learn the progress of its followers.
	if leader != w.leaderOf(0) {
		return // Leadership has changed for another reason.
	}
	w.traceBoth("the disk of server %v is full, and that server is the leader", leader.host)
	leader.host.setDiskFull(true)
	w.waitFor(reactionTimeouts*timeout, checkLeaderHasSpace, func() string {
		if r := w.leaderOf(0); r == nil || r == leader {
			return sprintf("group 1 has no leader other than server %v, whose disk is full, although others have free space", leader.host)
		}
		return ""
	})
	if w.failure != nil {
		return
	}
	w.countSituation(sawFullLeader)
	w.runUntil(w.now + timeout) // Let the new leader learn about the full disk.
	if k := w.tryCommand(timeout); k != nil && errors.Is(k.err, server.ErrDiskFull) {
		w.fail(checkDiskFullRefusal, "group 1: a command is refused because the disk of one server is full: %s", firstLine(k.err))
	}
}

// tryCommand proposes a command at the current leader, runs for the given time, and returns the call.
func (w *world) tryCommand(within time.Duration) *op {
	if w.failure != nil || w.leaderOf(0) == nil {
		return nil
	}
	k := w.probeGroup(0, CallAppend)
	w.runUntil(w.now + within)
	return k
}

// checkAllDisksFull fills the disks of all voters. New commands must be refused, while sessions, elections and reads
// must keep working.
func (w *world) checkAllDisksFull(leader *replica, voters []*host) {
	timeout := w.plan.ElectionTimeoutMax
	w.traceBoth("all disks of group 1 are full")
	for _, h := range voters {
		h.setDiskFull(true)
	}
	w.runUntil(w.now + timeout) // Heartbeat responses report the full disks to the leader.
	if w.failure != nil || leader != w.leaderOf(0) {
		return
	}
	kept := new(keepAliveCompletion)
	leader.inputs.Propose(core.Proposal{Group: leader.group, Kind: raft.KindSession, Session: 1, Keep: true}, kept)
	// Tolerate a leader change if the leader is still quiet, waiting for a slot. The command then wakes it, and it
	// transfers leadership to a follower that has not reported its full disk yet.
	wasQuiet := leader.core.Status().Quiet
	k := w.tryCommand(timeout)
	if wasQuiet && leader != w.leaderOf(0) {
		return
	}
	if k != nil && !errors.Is(k.err, server.ErrDiskFull) {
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
	leader.host.crash(reactionTimeouts * timeout)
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

// keepAliveCompletion records the result of a session keep-alive.
type keepAliveCompletion struct {
	done bool
	err  error
}

// Complete implements server.Completion.
func (k *keepAliveCompletion) Complete(_ []byte, err error) { k.done, k.err = true, err }

// checkCommandsResume checks that commands are accepted again, without intervention, once the disks have free space.
func (w *world) checkCommandsResume() {
	w.waitFor(leaderWaitTimeouts*w.plan.ElectionTimeoutMax, checkLeaderElected, w.missingLeader)
	if k := w.tryCommand(w.plan.ElectionTimeoutMax); k != nil && errors.Is(k.err, server.ErrDiskFull) {
		w.fail(checkResumesWithSpace, "group 1: there is free disk space again, but a command is refused: %s", firstLine(k.err))
	}
}
