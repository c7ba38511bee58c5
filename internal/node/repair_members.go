package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

// finishRepair asks the leaders to replace the old store with this server's new store. It changes the default group after
// the application's other groups, so membership of the default group implies membership of them all. The catalog and the
// shards follow the default group automatically.
func (s *Server) finishRepair(ctx context.Context, r raft.Repair) {
	c, err := s.spec.clientOfOthers()
	if err != nil {
		s.logger.Error("the repaired store is not a member yet", "error", err)
		return
	}
	defer c.Close() //nolint:errcheck // The client has no session to close.
	hasCatalog, ok := s.replaceInAdditionalGroups(ctx, c, r)
	if !ok || !s.replaceInDefaultGroup(ctx, c, r) {
		return
	}
	if hasCatalog && !s.repeatRepairStep(ctx, func() error { return shardsReplaced(ctx, c, r) }) {
		return
	}
	if err := s.spec.Self.Dir.EndRepair(); err != nil {
		s.logger.Warn("cannot remove the marker file of a completed repair", "error", err)
	}
	s.logger.Info("repaired: the new store is a member", "store", r.New)
}

// replaceInAdditionalGroups replaces the store in the groups that the application has added, and retries until none
// lists the old store. ok is false if ctx ends first.
func (s *Server) replaceInAdditionalGroups(ctx context.Context, c *client.Client, r raft.Repair) (hasCatalog, ok bool) {
	var pending []raft.GroupID
	ok = s.repeatRepairStep(ctx, func() (err error) {
		pending, hasCatalog, err = s.releaseShards(ctx, c, r)
		return err
	}) && s.repeatRepairStep(ctx, func() (err error) {
		pending, err = failedGroups(pending, forEachGroup(c, pending, func(group raft.GroupID, c *client.Client) error {
			// Limit the attempt, so that a slow group does not delay the others. The group's leader continues the change after
			// the timeout.
			ctx, cancel := context.WithTimeout(ctx, repairRequestTimeout)
			defer cancel()
			_, err := s.replaceInGroup(ctx, c, group, r)
			return err
		}))
		return err
	})
	return hasCatalog, ok
}

// replaceInDefaultGroup replaces the old store in the default group, and retries after errors until ctx ends. It
// reports whether the new store has become a member.
func (s *Server) replaceInDefaultGroup(ctx context.Context, c *client.Client, r raft.Repair) bool {
	for {
		switch member, err := s.replaceInGroup(ctx, c, raft.DefaultGroup, r); {
		case member:
			return true
		case err == nil:
			s.logger.Error("the repaired store cannot become a member: the server was removed, or the "+
				"membership lists a different store for it", "store", r.New, "old", r.Old)
			return false
		case ctx.Err() == nil:
			s.logger.Info("the repaired store is not a member yet", "error", err)
		}
		if !clock.Sleep(ctx, repairRetryDelay) {
			return false
		}
	}
}

// replaceInGroup makes one attempt to replace the old store in a group. If err is nil, the group no longer lists the
// old store, and member reports whether it lists the new store.
func (s *Server) replaceInGroup(ctx context.Context, c *client.Client, group raft.GroupID, r raft.Repair) (member bool, err error) {
	at, err := c.Members(ctx)
	if err != nil {
		return false, err
	}
	if step := r.Next(at, true, nil); step != raft.RepairReplace {
		return step == raft.RepairDone, nil
	}
	if _, open := s.GroupStatus(group); !open {
		return false, errors.New("the program has not opened the group on this server: open it, or remove the server from the group")
	}
	if at, err = c.ChangeMembership(ctx, r.Change(at)); err == nil && r.Next(at, true, nil) != raft.RepairDone {
		err = errors.New("the replacement is in progress")
	}
	return err == nil, err
}

// repeatRepairStep calls step until it succeeds, and reports its failures as a problem. It returns false if ctx ends first.
func (s *Server) repeatRepairStep(ctx context.Context, step func() error) bool {
	const problem = "repair of groups"
	defer s.SetProblem(problem, nil)
	for round := 0; ; round++ {
		err := step()
		if err == nil || ctx.Err() != nil {
			return err == nil
		}
		if round > 0 { // Ignore the first failure, because the program opens its groups just after the start.
			s.SetProblem(problem, fmt.Errorf("the repaired store is not a member of every group yet: %w", err))
		}
		if !clock.Sleep(ctx, repairRetryDelay) {
			return false
		}
	}
}
