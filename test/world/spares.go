//go:build linux

package world

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/raft"
)

// This file has the moves and rules for spares, and for the setting timing.replace_after.

func (s *server) isSpare() bool { return s.id == s.cluster.spareID }

// regulars returns the servers other than the spare and the witness.
func (c *cluster) regulars() []*server {
	return slices.DeleteFunc(fullServers(c.servers), (*server).isSpare)
}

func (c *cluster) hasSpare() bool { return slices.ContainsFunc(c.servers, (*server).isSpare) }

func (w *world) movesVotes() bool { return w.replaceAfter > 0 && w.cluster.hasSpare() }

func (w *world) addSpare() {
	c := w.cluster
	c.spareID = c.lastID + 1
	w.growBy(1)
	if slices.Contains(w.layout().voters[0], c.spareID) && w.replaceAfter == 0 {
		w.fail(rulePolicy, "a spare joins as a voter", c.spareID)
	}
}

// layout says where the groups are.
type layout struct {
	members, voters [][]oarlock.ServerID // of each group that is not a shard
	shards          [][]oarlock.ServerID
}

func sortedIDs(members []raft.Member) (ids []oarlock.ServerID) {
	for _, m := range members {
		ids = append(ids, m.ID)
	}
	slices.Sort(ids)
	return ids
}

func (w *world) layout() (l layout) {
	for group := 1; group <= w.groups; group++ {
		m := w.membership(raft.GroupID(group))
		l.members, l.voters = append(l.members, sortedIDs(m.Members())), append(l.voters, sortedIDs(m.Voters))
	}
	if hasShards(w.shape) {
		l.shards = w.shardIDs()
	}
	return l
}

// requireNoLoss requires that the groups have their earlier members, and as many voters and replicas. It returns their layout.
func (w *world) requireNoLoss(before layout) layout {
	now := w.layout()
	asMany := func(now, before []oarlock.ServerID) bool { return len(now) >= len(before) }
	switch change := fmt.Sprintf("%+v, then %+v", before, now); {
	case !reflect.DeepEqual(now.members, before.members):
		w.fail(rulePolicy, "the members change by themselves", change)
	case !slices.EqualFunc(now.voters, before.voters, asMany) || !slices.EqualFunc(now.shards, before.shards, asMany):
		w.fail(rulePolicy, "a group has lost a voter or a replica", change)
	case !w.movesVotes() && !reflect.DeepEqual(now.voters, before.voters):
		w.fail(rulePolicy, "a vote moves without the setting or a spare", change)
	}
	return now
}

// settledLayout returns the layout once no shard is moving.
func (w *world) settledLayout() layout {
	if hasShards(w.shape) {
		w.must("balance", w.cluster.file)
	}
	return w.layout()
}

// loseServer stops a server for long. It must be replaced in time, unless something forbids that.
func (w *world) loseServer() {
	c := w.cluster
	w.growTo(pick(w, 3, 3, 5))
	if !c.hasSpare() && !w.oneIn(5) {
		w.addSpare()
	}
	w.checkHealth()
	w.returnVotes()
	defer w.disturbArchive()()
	before, dead := w.settledLayout(), pick(w, c.servers...)
	w.awaitClientsKnowOthers(dead)
	w.stopWhileNothingMayMove(dead, before)
	if w.oneIn(2) {
		w.hit(pick(w, without(c.servers, dead)...))
	}
	if w.replaceAfter > 0 {
		time.Sleep(w.replaceAfter)
		w.require(w.eventually(func() error { return w.isReplaced(dead, w.requireNoLoss(before)) }), ruleProgress, "a dead server is not replaced")
	}
	w.requireServed(w.service.writer, "the service")
	if len(c.regulars()) > 3 && w.oneIn(3) {
		w.remove(dead)
		return
	}
	w.start(dead)
	w.checkHealth()
	w.settledLayout()
	w.requireNoLoss(before)
}

// stopWhileNothingMayMove stops a server, and requires that the layout stays while there is a reason for that.
func (w *world) stopWhileNothingMayMove(dead *server, before layout) {
	voters := w.voters()
	stopped, why, wait := []*server{dead}, "the time has not passed", 30*time.Second+2*w.replaceAfter
	switch {
	case w.replaceAfter == 0:
		why = "the setting is off"
	case hasShards(w.shape) && w.oneIn(3):
		why = "balancing is paused"
		defer w.pauseBalancing()()
	case len(voters) >= 5 && slices.Contains(voters, dead) && w.oneIn(2):
		why, stopped = "two servers are silent", append(stopped, pick(w, without(voters, dead)...))
		defer w.start(stopped[1])
	default:
		wait = w.replaceAfter / 2
	}
	w.logf("  losing %v while %s", stopped, why)
	began := w.Elapsed()
	pick(w, w.kill, w.cutPower)(stopped...)
	time.Sleep(wait)
	now := w.layout()
	if mayBeDue := wait < w.replaceAfter && w.Elapsed()-began > w.replaceAfter*3/4; !mayBeDue && !reflect.DeepEqual(now, before) {
		w.fail(rulePolicy, "a server is replaced although "+why, fmt.Sprintf("%+v, then %+v", before, now))
	}
}

// isReplaced returns an error if a dead server has a vote or a shard that another server could take.
func (w *world) isReplaced(dead *server, l layout) error {
	c := w.cluster
	for i, voters := range l.voters {
		if dead.isWitness() && !slices.Contains(voters, dead.id) {
			w.fail(rulePolicy, "a dead witness loses its vote", voters)
		}
		if slices.Contains(voters, dead.id) && !dead.isWitness() && c.hasSpare() && !slices.Contains(voters, c.spareID) {
			return fmt.Errorf("the voters of group %d are %v", i+1, voters)
		}
	}
	for i, servers := range l.shards {
		if slices.Contains(servers, dead.id) && len(c.servers) > 3 {
			return fmt.Errorf("shard %d is on %v", i, servers)
		}
	}
	return nil
}

// returnVotes gives the votes that the spare has taken back, because the other moves count on the regular servers' votes.
func (w *world) returnVotes() {
	if w.cluster.spareID == 0 || w.replaceAfter == 0 {
		return
	}
	w.require(w.eventually(func() error {
		for group := 1; group <= w.groups; group++ {
			m := w.membership(raft.GroupID(group))
			for _, id := range without(sortedIDs(m.Learners), w.cluster.spareID) {
				args := w.member("promote", w.cluster.server(id))
				if slices.Contains(sortedIDs(m.Voters), w.cluster.spareID) {
					args = append(args, "demote", fmt.Sprint(w.cluster.spareID))
				} else if hasShards(w.shape) { // Such a cluster has other learners.
					continue
				}
				if _, err := w.try(args...); err != nil {
					return err
				}
				return errors.New("votes keep moving")
			}
		}
		return nil
	}), ruleProgress, "a replaced server does not get its vote back")
}
