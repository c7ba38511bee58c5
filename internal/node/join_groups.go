package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// If a program does not set Options.OpenGroups, it can open its additional groups only after Join has returned. Join
// skips those groups, because a voter that has not opened a group could cost the group its majority. The server reports
// these "missed" groups as a problem until it is a member of them (design/operations.md#all-groups).

// joinGroups applies c, the change that adds this server, to the cluster's groups. Without Options.OpenGroups it
// changes only the default group, and records the application's other groups as missed unless DefaultGroupOnly is set.
func (n *Node) joinGroups(ctx context.Context, c raft.Change) error {
	var missed []raft.GroupID
	if n.options.OpenGroups == nil && !n.options.DefaultGroupOnly {
		groups, _, err := n.client.ApplicationGroups(ctx)
		if err != nil {
			return err
		}
		missed = slices.DeleteFunc(groups, func(id raft.GroupID) bool { return id == raft.DefaultGroup })
	}
	// Save the missed groups before changing the membership, because a repeated Join does nothing once the server is a
	// member of the default group.
	if err := n.current.Load().opened.setMissedGroups(missed); err != nil {
		return err
	}
	if len(missed) == 0 {
		return n.changeAllGroups(ctx, n.client, c)
	}
	first, err := n.client.ForGroup(raft.DefaultGroup)
	if err != nil {
		return err
	}
	return errors.Join(n.changeAllGroups(ctx, first, c), first.Close())
}

// missedGroups lists the groups that Join has skipped, and that the server is not a member of yet.
type missedGroups struct {
	mu      sync.Mutex
	ids     []raft.GroupID
	store   raft.StoreID  // the id of this server's store
	changed chan struct{} // wakes the task that checks ids; has capacity 1
}

// missedGroupsProblem is the name of the problem that lists the missed groups in the server's status.
const missedGroupsProblem = "missed groups"

// setMissedGroups replaces the list of missed groups, and wakes the task that checks them.
func (s *Server) setMissedGroups(ids []raft.GroupID) error {
	s.missed.mu.Lock()
	defer s.missed.mu.Unlock()
	chans.Notify(s.missed.changed)
	return s.saveMissedGroups(ids)
}

// saveMissedGroups stores the list of missed groups, and reports it as a problem. The caller holds s.missed.mu.
func (s *Server) saveMissedGroups(ids []raft.GroupID) error {
	if s.spec.Log.Kind != LogMemory {
		if err := s.spec.Self.Dir.SetMissedGroups(ids); err != nil {
			return fmt.Errorf("cannot record the groups that lack this server: %w", err)
		}
	}
	s.reportMissedGroups(ids)
	return nil
}

func (s *Server) reportMissedGroups(ids []raft.GroupID) {
	var problem error
	s.missed.ids = ids
	if len(ids) > 0 {
		problem = fmt.Errorf("this server has joined group 1, but not groups %s, so it does not count towards their majorities; "+
			"open them on this server, and run `oarlock member add`, or `oarlock member replace` if the server has lost its disk; "+
			"if they should not run here, delete %s and restart the server", wire.NameGroups(ids), s.spec.Self.Dir.Path(datadir.MissedName))
	}
	s.SetProblem(missedGroupsProblem, problem)
}

// startMissedGroupsWatch loads and reports the saved list of missed groups. It then starts a task that removes each
// group from the list once this server is its member.
func (s *Server) startMissedGroupsWatch(ctx context.Context) {
	s.missed.store, s.missed.changed = s.Status().Identity.Store, make(chan struct{}, 1)
	if s.spec.Log.Kind != LogMemory {
		ids, err := s.spec.Self.Dir.MissedGroups()
		s.reportMissedGroups(ids)
		if err != nil {
			s.SetProblem(missedGroupsProblem, fmt.Errorf("cannot read the list of groups that lack this server; check their members, "+
				"delete the file, and restart the server: %w", err))
		}
	}
	s.tasks.Go(func() {
		for {
			var again <-chan time.Time
			if left := s.dropJoinedGroups(); left > 0 {
				again = time.After(joinCheckInterval * time.Duration(1+left/100))
			}
			select {
			case <-again:
			case <-s.missed.changed:
			case <-ctx.Done():
				return
			}
		}
	})
}

// dropJoinedGroups removes from s.missed the groups that this server is now a member of, and returns how many are left.
func (s *Server) dropJoinedGroups() int {
	s.missed.mu.Lock()
	defer s.missed.mu.Unlock()
	left := slices.DeleteFunc(slices.Clone(s.missed.ids), func(id raft.GroupID) bool {
		g, open := s.GroupStatus(id)
		_, member := g.Membership.Find(s.spec.Self.ID, s.missed.store)
		return open && member && !g.Membership.Changing()
	})
	if len(left) < len(s.missed.ids) {
		if err := s.saveMissedGroups(left); err != nil {
			s.SetProblem(missedGroupsProblem, err)
		}
	}
	return len(s.missed.ids)
}
