package oarlock

import (
	"context"
	"errors"
	"reflect"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Status is one node's view of the cluster. It can be encoded as JSON.
type Status struct {
	ID       ServerID            `json:"id"`
	Role     string              `json:"role"`   // leader, follower, candidate, learner, removed or stopped
	Leader   ServerID            `json:"leader"` // 0 if no leader is known
	Term     uint64              `json:"term"`
	Commit   uint64              `json:"commit"`   // last entry known to be committed
	Applied  uint64              `json:"applied"`  // last entry that the state machine has executed
	Members  map[ServerID]string `json:"members"`  // each member's address for Raft traffic
	Problems []string            `json:"problems"` // problems that need an operator, with advice; empty if healthy
}

// Status returns this node's current view of the cluster. It does not block.
func (n *Node) Status() Status {
	s := Status{ID: n.id, Members: map[ServerID]string{}, Problems: []string{}}
	g, ok := n.server.GroupStatus(raft.DefaultGroup)
	if !ok {
		return s
	}
	s.Role, s.Leader, s.Term, s.Commit, s.Applied = role(n.id, g), g.Leader, uint64(g.Term), uint64(g.Commit), uint64(g.Applied)
	for _, m := range g.Membership.Members() {
		s.Members[m.ID] = m.Address
	}
	if g.Fenced != nil && !errors.Is(g.Fenced, ErrClosed) {
		s.Problems = append(s.Problems, g.Fenced.Error())
	}
	if g.Refusal != "" {
		s.Problems = append(s.Problems, g.Refusal)
	}
	if g.NoSnapshot != nil {
		s.Problems = append(s.Problems, "waiting for a snapshot from the leader: "+g.NoSnapshot.Error())
	}
	if g.StorageHung {
		s.Problems = append(s.Problems, "writes to the disk are pending, but none has completed for an election timeout")
	}
	return s
}

func role(id ServerID, g server.GroupStatus) string {
	learner := false
	for _, m := range g.Membership.Learners {
		learner = learner || m.ID == id
	}
	switch {
	case g.Fenced != nil:
		return "stopped"
	case g.Removed:
		return "removed"
	case g.Role == raft.RoleLeader:
		return "leader"
	case g.Role != raft.RoleFollower:
		return "candidate"
	case learner:
		return "learner"
	}
	return "follower"
}

// watchedEvents is how many events may wait for a Watch. Every event only leads to a new look, so that none is missed.
const watchedEvents = 64

// Watch returns a channel that receives the current Status, then a new one whenever the leader, members or health
// change. A slow reader gets only the latest Status. The channel is closed when ctx is done or the node stops.
func (n *Node) Watch(ctx context.Context) <-chan Status {
	out := make(chan Status)
	events := n.server.Events(watchedEvents)
	go func() {
		defer close(out)
		defer events.Close()
		latest := n.Status()
		told := Status{}
		for {
			send := out
			if same(latest, told) {
				send = nil
			}
			select {
			case send <- latest:
				told = latest
			case _, ok := <-events.Events():
				if !ok {
					return
				}
				latest = n.Status()
			case <-n.Done():
				return
			case <-ctx.Done():
				return
			}
		}
	}()
	return out
}

// same reports whether nothing has changed that Watch tells: the log grows all the time.
func same(a, b Status) bool {
	a.Commit, a.Applied, b.Commit, b.Applied = 0, 0, 0, 0
	return reflect.DeepEqual(a, b)
}

// WhileLeader calls the run function each time this node becomes leader and has applied all earlier writes. It cancels
// run's context when the node loses leadership. WhileLeader returns when ctx is done, when the node stops, or when run
// fails while the node is leader. Because run may briefly be active on two nodes, use term as a fencing token: send it
// with each request to an external system, and have that system reject older terms.
func (n *Node) WhileLeader(ctx context.Context, run func(ctx context.Context, term uint64) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	changes := n.Watch(ctx)
	status, ok := <-changes
	for ok {
		if status.Role != "leader" {
			status, ok = <-changes
			continue
		}
		var err error
		if status, ok, err = n.lead(ctx, status, changes, run); err != nil {
			return err
		}
	}
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return n.Err()
}

// lead calls run for one leadership, and returns the first status after it.
func (n *Node) lead(
	ctx context.Context, now Status, changes <-chan Status, run func(context.Context, uint64) error,
) (next Status, ok bool, err error) {
	leading, deposed := context.WithCancel(ctx)
	defer deposed()
	var failure error // set before ended is closed
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		// A new leader has the entries of the one before it, and executes them before it answers.
		failure = patiently(leading, func() error { return n.server.Barrier(leading, raft.DefaultGroup) })
		if failure == nil {
			failure = run(leading, now.Term)
		}
	}()
	running := ended
	for {
		select {
		case next, ok = <-changes:
			if ok && next.Role == "leader" && next.Term == now.Term {
				continue
			}
			deposed()
			<-ended // whatever it fails with now comes of the end of its leadership
			return next, ok, nil
		case <-running:
			if failure != nil && leading.Err() == nil {
				return next, ok, failure
			}
			running = nil
		}
	}
}
