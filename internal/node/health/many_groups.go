package health

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// GroupsListedMax is the largest number of groups that tables, metrics and probes treat one by one
// (design/operations.md#monitoring).
const GroupsListedMax = 100

// OwnGroupCount returns the number of open groups, without shards and their catalog.
func OwnGroupCount(s *server.Server) int {
	if internals.Of(s).Host() == nil {
		return s.GroupCount()
	}
	return len(ownStatus(s).Groups)
}

// State is a coarse classification of a replica, used to count replicas in summaries.
type State string

// The states of a replica. If several apply, the first in this list is used.
const (
	StateStopped  State = "stopped"
	StateRemoved  State = "removed"
	StateProblem  State = "problem"
	StateNoLeader State = "no_leader"
	StateLeader   State = "leader"
	StateFollower State = "follower"
)

// States lists all states.
var States = []State{StateLeader, StateFollower, StateNoLeader, StateProblem, StateStopped, StateRemoved}

// State returns the replica's state on the given server. unusual says that the caller knows of another problem.
func (r Replica) State(self raft.ServerID, unusual bool) State {
	switch {
	case r.Failure != "":
		return StateStopped
	case r.Removed:
		return StateRemoved
	case unusual || len(r.Problems()) > 0:
		return StateProblem
	case r.Leader == 0:
		return StateNoLeader
	case r.Leader == self:
		return StateLeader
	}
	return StateFollower
}

func stateOf(g *server.GroupStatus, self raft.ServerID) State {
	return ReplicaOf(*g).State(self, g.Checks.Quarantined || len(g.Checks.Differences) > 0 || g.ApplyHung > 0 || g.ReadOnly)
}

// NeedsAttention reports whether a replica in this state should be shown to an operator even on a server with many groups.
func (s State) NeedsAttention() bool {
	return s == StateStopped || s == StateProblem || s == StateNoLeader
}

// Summarize counts a server's replicas by state. It also returns the replicas to show: the first GroupsListedMax by id,
// up to GroupsListedMax more that need attention, and the replica of the chosen group.
func Summarize(st *server.Status, chosen raft.GroupID) (totals map[State]int, shown []server.GroupStatus) {
	totals, troubled := make(map[State]int), 0
	for i := range st.Groups {
		g := &st.Groups[i]
		state := stateOf(g, st.Identity.Server)
		totals[state]++
		switch {
		case i < GroupsListedMax || g.Group == chosen:
		case state.NeedsAttention() && troubled < GroupsListedMax:
			troubled++
		default:
			continue
		}
		shown = append(shown, *g)
	}
	return totals, shown
}

// Probe answers the readiness probes of one server. Use it from one goroutine at a time.
type Probe struct {
	waits    groupWaits
	caughtUp map[raft.GroupID]bool
	started  bool // every replica has caught up once
}

// Check returns nil if the server is ready. With few groups, it calls Confirm. With many, it confirms only the default group: a
// barrier in each group would wake them all, and one leaderless group would take every server out of service. The other groups
// need only be open and have caught up once since the server started. Shards always get this weaker check.
func (p *Probe) Check(ctx context.Context, s *server.Server) error {
	check := p.checkMany
	if OwnGroupCount(s) <= GroupsListedMax {
		check = Confirm
	}
	if err := check(ctx, s); err != nil {
		return err
	}
	if reason := cmp.Or(shardsStarting(s), shardsAwaitingStore(s)); reason != "" {
		return errors.New(reason)
	}
	return nil
}

func (p *Probe) checkMany(ctx context.Context, s *server.Server) error {
	st := s.StatusFrom(0, 1)
	if internals.Of(s).Host() != nil {
		st = ownStatus(s)
	}
	switch {
	case st.Stopping:
		return errShuttingDown
	case len(st.UnopenedGroups) > 0:
		return errors.New(unopenedReason(st))
	}
	if !p.started {
		if err := p.checkStart(ownStatus(s)); err != nil {
			return err
		}
		*p = Probe{started: true}
	}
	if !slices.ContainsFunc(st.Groups, func(g server.GroupStatus) bool { return g.Group == raft.DefaultGroup }) {
		return nil
	}
	if err := confirmGroup(ctx, s, st.Identity.Store, raft.DefaultGroup); !errors.Is(err, errRemoved) {
		return err
	}
	return nil
}

// checkStart returns an error for the first replica that has not caught up since the server started. It skips stopped
// and removed replicas, because they will never catch up.
func (p *Probe) checkStart(st server.Status) (first error) {
	if p.waits == nil {
		p.waits, p.caughtUp = make(groupWaits), make(map[raft.GroupID]bool)
	}
	for _, g := range st.Groups {
		if p.caughtUp[g.Group] || g.Removed || g.Fenced != nil {
			continue
		}
		reason, err := p.waits.of(g.Group).check(g)
		if reason != "" {
			err = errors.New(reason)
		}
		p.caughtUp[g.Group] = err == nil
		if err != nil && first == nil {
			first = inGroup(st, g.Group, err)
		}
	}
	return first
}
