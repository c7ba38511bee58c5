package oarlock

import (
	"context"
	"reflect"
	"slices"

	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/zones"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Status is one node's view of the cluster. It can be encoded as JSON.
type Status struct {
	ID       ServerID            `json:"id"`
	Role     string              `json:"role"`   // leader, follower, candidate, learner, witness, removed, waiting, repairing or stopped
	Leader   ServerID            `json:"leader"` // 0 if no leader is known
	Term     uint64              `json:"term"`
	Commit   uint64              `json:"commit"`   // last entry known to be committed
	Applied  uint64              `json:"applied"`  // last entry that the state machine has executed
	Members  map[ServerID]string `json:"members"`  // each member's address for Raft traffic
	Problems []string            `json:"problems"` // problems that need an operator, with advice; empty if healthy

	Version     uint64 `json:"version"`     // active version of the application
	Finalized   bool   `json:"finalized"`   // the group has ended compatibility with 0.1.0 and 0.2.0; see UpgradeFinalize
	Held        bool   `json:"held"`        // the activation of new versions is on hold; see UpgradeHold
	Quarantined bool   `json:"quarantined"` // this node's state differs from the majority's or the previous program's, so it serves no reads

	// Profiles holds each member's name and tags. For example, Profiles[Leader].Tags gives the leader's tags, or nil if
	// they are unknown.
	Profiles map[ServerID]Profile `json:"profiles,omitempty" msgpack:",omitempty"`
	// Zones says for each zone whether its loss would stop the default group, and how many shards. It is empty if no member
	// has the tag "zone".
	Zones []ZoneLoss `json:"zones,omitempty" msgpack:",omitempty"`
	// Voters has the ids of the members that vote, in ascending order. The others are learners, or still catch up.
	Voters []ServerID `json:"voters,omitempty" msgpack:",omitempty"`
}

// A ZoneLoss says what the loss of one zone would stop. See [server.ZoneLoss] for its fields.
type ZoneLoss = server.ZoneLoss

// A Profile holds the Name and the Tags that a member has set in its Options or its cluster file. Its Mark is "spare" for a
// member with the setting member.ID.spare.
type Profile = server.Profile

// Status returns this node's current view of the cluster. It does not block.
func (n *Node) Status() Status {
	s := Status{ID: n.node.ID(), Members: map[ServerID]string{}, Problems: n.node.Problems()}
	g, ok := n.Server().GroupStatus(raft.DefaultGroup)
	if !ok {
		return s
	}
	s.Role, s.Leader, s.Term, s.Commit, s.Applied = roleName(n.node.ID(), g), g.Leader, uint64(g.Term), uint64(g.Commit), uint64(g.Applied)
	s.Version, s.Finalized, s.Held, s.Quarantined = g.Upgrade.Version, g.Upgrade.Finalized, g.Upgrade.Held, g.Checks.Quarantined
	for _, m := range g.Membership.Members() {
		s.Members[m.ID] = m.Address
		if g.Membership.IsVoter(m.ID, m.Store) && !slices.Contains(s.Voters, m.ID) {
			s.Voters = append(s.Voters, m.ID)
		}
	}
	slices.Sort(s.Voters)
	if profiles := n.Server().Profiles(raft.DefaultGroup); len(profiles) > 0 {
		s.Profiles = profiles
		s.Zones = zones.Losses(profiles, map[raft.GroupID]raft.Membership{raft.DefaultGroup: g.Membership}, health.Catalog(n.Server()))
	}
	if n.node.Repairing() {
		s.Role = "repairing"
	} else if n.node.Waiting() && n.Err() == nil {
		s.Role = "waiting"
	}
	return s
}

func roleName(id ServerID, g server.GroupStatus) string {
	learner := false
	for _, m := range g.Membership.Learners {
		learner = learner || m.ID == id
	}
	switch {
	case g.Fenced != nil:
		return "stopped"
	case g.Removed:
		return "removed"
	case g.Witness:
		return "witness"
	case g.Role == raft.RoleLeader:
		return "leader"
	case g.Role != raft.RoleFollower:
		return "candidate"
	case learner:
		return "learner"
	}
	return "follower"
}

// Watch returns a channel that receives the current Status, then a new one whenever the leader, members, profiles,
// version or health change. A slow reader gets only the latest Status. The channel is closed when ctx is done or the
// node stops.
func (n *Node) Watch(ctx context.Context) <-chan Status {
	out := make(chan Status)
	changes := n.node.Changes(ctx)
	go func() {
		defer close(out)
		latest, delivered := n.Status(), Status{}
		for {
			send := out
			if equalIgnoringProgress(latest, delivered) {
				send = nil
			}
			select {
			case send <- latest:
				delivered = latest
			case _, ok := <-changes:
				if !ok {
					return
				}
				latest = n.Status()
			}
		}
	}()
	return out
}

// Events returns a subscription that buffers up to size events. Unlike that of Server, it continues after the node's first
// start and after a repair. Its channel is closed when the subscription or the node is closed; no event reports that.
func (n *Node) Events(size int) *server.Subscription { return n.node.Events(size) }

// equalIgnoringProgress compares two statuses without their log indexes, which change with every write, and without
// their zones, which change with every move of a shard.
func equalIgnoringProgress(a, b Status) bool {
	a.Commit, a.Applied, b.Commit, b.Applied = 0, 0, 0, 0
	a.Zones, b.Zones = nil, nil
	return reflect.DeepEqual(a, b)
}

// WhileLeader calls the run function each time this node becomes leader and has applied all earlier writes. It cancels
// run's context when the node loses leadership. WhileLeader returns when ctx is done, when the node stops, or when run
// fails while the node is leader. Because run may briefly be active on two nodes, use term as a fencing token: send it
// with each request to an external system, and have that system reject older terms.
// For a write to the cluster, pass run's context to ProposeAsLeader.
func (n *Node) WhileLeader(ctx context.Context, run func(ctx context.Context, term uint64) error) error {
	return n.node.WhileLeader(ctx, run)
}
