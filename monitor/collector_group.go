package monitor

import (
	"math"
	"strconv"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func (s metricSink) collectGroup(g *server.GroupStatus) {
	id := strconv.FormatUint(uint64(g.Group), 10)
	s.sendFlag(isLeader, g.Role == raft.RoleLeader, id)
	s.sendFlag(hasLeader, g.Leader != 0, id)
	s.sendFlag(stopped, g.Fenced != nil, id)
	s.sendFlag(readOnly, g.ReadOnly, id)
	s.sendFlag(storageHung, g.StorageHung, id)
	s.send(applyHung, g.ApplyHung.Seconds(), id)
	s.send(term, float64(g.Term), id)
	s.send(firstIndex, float64(g.First), id)
	s.send(lastIndex, float64(max(g.Next, 1)-1), id)
	s.send(commitIndex, float64(g.Commit), id)
	s.send(appliedIndex, float64(g.Applied), id)
	s.send(snapshotIndex, float64(g.Snapshot), id)
	s.send(snapshotBytes, float64(g.SnapshotBytes), id)
	s.send(snapshotSeconds, g.SnapshotTook.Seconds(), id)
	s.send(commands, float64(g.Commands), id)
	s.send(sessions, float64(g.Sessions), id)
	s.send(members, float64(len(g.Membership.Voters)), id, "voter")
	s.send(members, float64(len(g.Membership.Learners)), id, "learner")
	r := &g.Reads
	for _, level := range []struct {
		name  string
		count uint64
	}{{"linearizable", r.Linearizable}, {"lease", r.Lease}, {"bounded", r.Bounded}, {"stale", r.Stale}} {
		s.send(reads, float64(level.count), id, level.name)
	}
	s.send(inboxDropped, float64(g.Lost), id)
	s.collectQueues(groupQueues, g.Inbox, g.Uncommitted, g.Unapplied, id)
	if g.Role == raft.RoleLeader {
		s.collectFollowers(g, id)
	}
}

func (s metricSink) collectFollowers(g *server.GroupStatus, id string) {
	for _, p := range followerProgress(g) {
		follower := strconv.FormatUint(uint64(p.ID), 10)
		s.send(followerLag, entriesBetween(g.Next-1, p.Match), id, follower)
		if p.Applied != 0 { // servers of old versions do not report it
			s.send(followerApplyLag, entriesBetween(g.Commit, p.Applied), id, follower)
		}
		silence := p.Silent.Seconds()
		if p.Silent == raft.Never {
			silence = math.Inf(1)
		}
		s.send(followerSilence, silence, id, follower)
	}
}

// followerProgress returns the progress of each member that a leader replicates to. While a member's store is being
// replaced, the leader tracks both stores. The result has the store that answered last.
func followerProgress(g *server.GroupStatus) map[raft.ServerID]raft.ProgressStatus {
	all := make(map[raft.ServerID]raft.ProgressStatus, len(g.Progress))
	for _, p := range g.Progress {
		if other, twice := all[p.ID]; p.Left == 0 && (!twice || p.Silent < other.Silent) {
			all[p.ID] = p
		}
	}
	return all
}

// entriesBetween returns to minus from, or 0 if that would be negative.
func entriesBetween(to, from raft.Index) float64 {
	if from >= to {
		return 0
	}
	return float64(to - from)
}
