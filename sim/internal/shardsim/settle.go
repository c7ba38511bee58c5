package shardsim

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/raft"
)

const (
	settleTimeout = time.Minute
	restTime      = 5 * timeout // longer than the longest pause of a reconciler
)

// settle runs the cluster without faults, and checks its final state.
func (w *world) settle() {
	lastLate := w.now + lateMax
	w.waitFor(checkSettles, func() string {
		if w.oracle.state.Paused {
			w.command(nil, catalog.Command{Pause: new(bool)}, ignore)
			return "the catalog is paused"
		}
		if w.late > 0 && w.now < lastLate {
			return "commands may be on their way"
		}
		return w.unsettled()
	})
	w.waitFor(checkRises, w.unrisen)
	probes := make(map[raft.GroupID]*write)
	w.waitFor(checkRests, func() (problem string) {
		for _, r := range w.oracle.state.Groups {
			if write := probes[r.ID]; r.Phase == catalog.Active && (write == nil || !write.acknowledged) {
				probes[r.ID], problem = w.writeTo(w.oracle.state.Set(r.Set).ID, r.Shard, r.ID), groupName(r.ID)+" accepts no write"
			}
		}
		return problem
	})
	w.waitFor(checkRests, w.unrested)
	w.waitFor(checkSettles, w.unsettled)
	if !w.failed() {
		w.checkWrites()
		w.checkSpread()
		for _, h := range w.hosts {
			if w.oracle.state.Knows(h.self) {
				w.checkLeftovers(h)
			}
		}
		w.runScenario()
	}
}

// waitFor runs the simulation until problem returns "". After settleTimeout, it fails check c.
func (w *world) waitFor(c check, problem func() string) {
	for end := w.now + settleTimeout; !w.failed(); w.runFor(timeout) {
		text := problem()
		if text == "" {
			return
		}
		if w.now > end {
			w.noteReplicas()
			w.fail(c, "%s", text)
		}
	}
}

func (w *world) noteReplicas() {
	for _, h := range w.hosts {
		for _, id := range h.openGroups() {
			w.note("%s", h.replica(id).describe())
		}
	}
}

func (h *host) openGroups() []raft.GroupID {
	if h.process == nil {
		return nil
	}
	return slices.Sorted(maps.Keys(h.process.replicas))
}

// unsettled describes why the cluster has not reached its final state, or returns "".
func (w *world) unsettled() string {
	o, state, members := &w.oracle, w.oracle.state, w.operator.members()
	switch {
	case o.founder.IsZero():
		return "no catalog is active"
	case w.operator.busy:
		return "the change of the default group has not ended"
	case !o.catalogs[o.founder].committed.Membership.Equal(members):
		return fmt.Sprintf("the catalog has the members %s, not %s", describeMembership(o.catalogs[o.founder].committed.Membership), describeMembership(members))
	case len(state.Servers) != len(members.Members()), slices.ContainsFunc(state.Servers, func(s catalog.Server) bool {
		_, member := members.Find(s.Store.Server, s.Store.ID)
		return !member || !s.Registered || s.Down || !slices.Equal(s.Kinds, w.findHost(s.Store.Server, s.Store.ID).kinds) // Hints must end.
	}):
		return fmt.Sprintf("the catalog lists the servers %s for %s", describeAll(state.Servers, describeServer), describeMembership(members))
	}
	for _, r := range state.Groups {
		if r.Phase == catalog.Creating && w.accepting(r.Kind) == 0 {
			continue
		}
		if r.Phase != catalog.Active || state.IsMoving(r) || r.HasLeavers() {
			return describeRecord(r)
		}
		if at := o.groups[r.ID].committed; at.Index != r.MembersIndex {
			return fmt.Sprintf("%s, but entry %d has %s", describeRecord(r), at.Index, describeMembership(at.Membership))
		}
		if leader := w.leader(r.ID, nil); leader == nil || r.Leader != 0 && leader.process.self.Server != r.Leader {
			return fmt.Sprintf("%s, but the leader is %v", describeRecord(r), leader)
		}
	}
	if changes := placement.Plan(state, placement.MovesMax); len(changes) > 0 {
		return fmt.Sprintf("the plan has %d changes", len(changes))
	}
	return ""
}

func (w *world) accepting(kind string) (servers int) {
	for _, s := range w.oracle.state.Servers {
		if s.Accepts(kind) {
			servers++
		}
	}
	return servers
}

// unrested describes why the cluster is not idle yet, or returns "". It ignores replicas on servers that have left the
// cluster.
func (w *world) unrested() string {
	if w.now < w.oracle.lastStepAt+restTime {
		return "a server still takes steps"
	}
	for _, h := range w.hosts {
		for _, id := range h.openGroups() {
			if r := h.replica(id); w.oracle.state.Knows(h.self) && !r.core.Status().Quiet {
				return r.describe()
			}
		}
	}
	return ""
}

func (w *world) checkWrites() {
	o := &w.oracle
	for number, write := range o.writes {
		at := slices.IndexFunc(o.state.Sets, func(s *catalog.Set) bool { return s.ID == write.set })
		if write.acknowledged && at >= 0 && !slices.Contains(historyIn(o.groups, o.state.Sets[at].Groups[write.shard]).writes, number) {
			w.fail(checkWritesKept, "write %d to %s is not in shard %d of set %s", number, groupName(write.group), write.shard, o.state.Sets[at].Name)
		}
	}
	for _, record := range o.state.Groups {
		for _, m := range record.Members {
			r, want := w.findHost(m.Server, m.ID).replica(record.ID), len(o.groups[record.ID].writes)
			if r == nil || len(r.machine.writes) != want*writeBytes {
				w.fail(checkWritesKept, "server %s lacks some of the %d writes of %s", nameOf(m), want, groupName(record.ID))
			}
		}
	}
}

func (w *world) checkSpread() {
	state := w.oracle.state
	for _, set := range state.Sets {
		accepting, counts := w.accepting(set.Kind), make(map[raft.ServerID]int)
		for _, id := range set.Groups {
			r := state.Record(id)
			if len(r.Members) < min(set.Replicas, accepting) || len(r.Members) > set.Replicas {
				w.fail(checkEven, "%s, although %d servers accept it", describeRecord(r), accepting)
			}
			for _, m := range r.Members {
				counts[m.Server]++
			}
		}
		least, most := len(set.Groups), 0
		for _, s := range state.Servers {
			if n := counts[s.Store.Server]; s.Accepts(set.Kind) {
				least, most = min(least, n), max(most, n)
			} else if n > 0 && accepting >= set.Replicas {
				w.fail(checkEven, "server %s has %d replicas of set %s", describeServer(s), n, set.Name)
			}
		}
		if w.zones == 0 && most > least+1 {
			w.fail(checkEven, "the servers have %v replicas of set %s", counts, set.Name)
		}
	}
}

// checkLeftovers restarts a host after a power cut, and checks that it has no data of groups that have moved away. Only
// their log positions, and entries not known to be committed, may remain.
func (w *world) checkLeftovers(h *host) {
	h.crash(0)
	h.start()
	p := h.process
	for _, id := range slices.Sorted(maps.Keys(p.labels)) {
		if r := w.oracle.state.Record(id); id <= catalog.Group || r != nil && r.Needs(h.self) {
			continue
		}
		stored, err := p.store.log.Load(id)
		w.must(err)
		snapshots, err := p.files.List(id)
		w.must(err)
		if p.replicas[id] != nil || len(snapshots) > 0 || p.store.machines[id] != nil || stored.First <= stored.Commit {
			w.fail(checkNoLeftovers, "server %v has %s: open %t, %d snapshots, own storage %t, entries %d to %d", h, groupName(id),
				p.replicas[id] != nil, len(snapshots), p.store.machines[id] != nil, stored.First, stored.Next-1)
		}
	}
}
