package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	// groupsWaitMax is how long Groups keeps trying while no server answers.
	groupsWaitMax = 10 * time.Second
	// groupsRetryPause is the pause between two attempts to list the groups.
	groupsRetryPause = 100 * time.Millisecond
)

// groupCensus is what the servers that answer have reported about their groups.
type groupCensus struct {
	groups  []raft.GroupID // in ascending order
	opened  map[raft.StoreID]map[raft.GroupID]bool
	leaders map[raft.GroupID]termLeader // each group's leader in the highest reported term
	distant map[termMember]bool         // the members that a leader counts as distant
	catalog bool                        // set by groupsToCover if the cluster has a catalog
}

type termLeader struct {
	term   raft.Term
	server raft.ServerID
}

// termMember is a member as the leader of one term sees it.
type termMember struct {
	group  raft.GroupID
	term   raft.Term
	server raft.ServerID
}

// isDistant reports whether a group's leader counts a member as distant.
func (c *groupCensus) isDistant(group raft.GroupID, member raft.ServerID) bool {
	return c.distant[termMember{group, c.leaders[group].term, member}]
}

// note records a server's answer.
func (c *groupCensus) note(s *remote.Status) {
	c.opened[s.Store] = openedGroups(s)
	c.groups = append(c.groups, s.UnopenedGroups...)
	for i := range s.Groups {
		g := &s.Groups[i]
		c.groups = append(c.groups, g.Group)
		for _, p := range g.Progress {
			if p.Distant {
				c.distant[termMember{g.Group, g.Term, p.ID}] = true
			}
		}
		if known := c.leaders[g.Group]; g.Term > known.term || g.Term == known.term && g.Leader != 0 {
			c.leaders[g.Group] = termLeader{g.Term, g.Leader}
		}
	}
	slices.Sort(c.groups)
	c.groups = slices.Compact(c.groups)
}

// takeCensus asks all servers for their groups. It tries again for groupsWaitMax while none of them answers.
func (a *Admin) takeCensus(ctx context.Context) (groupCensus, error) {
	for began := time.Now(); ; {
		census, mayPass, err := a.tryCensus(ctx)
		switch {
		case !mayPass:
			return census, err
		case time.Since(began) >= groupsWaitMax:
			return census, fmt.Errorf("%w: cannot list the cluster's groups: %w", wire.ErrNotSent, err)
		case !clock.Sleep(ctx, groupsRetryPause):
			return census, fmt.Errorf("%w: %w (cannot list the cluster's groups: %w)", wire.ErrNotSent, context.Cause(ctx), err)
		}
	}
}

// tryCensus asks each server once for its groups. mayPass is true if the error may be temporary.
func (a *Admin) tryCensus(ctx context.Context) (none groupCensus, mayPass bool, err error) {
	survey := remote.Survey{Question: remote.Question{Dialer: a.Servers().Dialer, Timeout: a.Servers().Timeout()}}
	var configured map[raft.ServerID]string
	if survey.Addresses, configured, err = a.Addresses(); err != nil {
		return none, false, err
	}
	survey.Discover = func(from *remote.Answer, id raft.ServerID) bool {
		return from.Err == nil && id != from.Server && configured[id] == ""
	}
	census := groupCensus{
		opened:  make(map[raft.StoreID]map[raft.GroupID]bool),
		leaders: make(map[raft.GroupID]termLeader),
		distant: make(map[termMember]bool),
	}
	var failures error
	for s := range survey.Answers(ctx) {
		switch {
		case s.Err == nil:
			census.note(&s.Status)
			if s.IsLeader() {
				survey.EndWithin(remote.SlowServerWait(ctx))
			}
		case ctx.Err() != nil:
			return none, true, errors.Join(failures, errors.New("not every server has answered"))
		case s.Paged || errors.Is(s.Err, wire.ErrResultTooLarge):
			// Fail instead of skipping this server: it runs, and may be the only one that has its many groups.
			return none, false, fmt.Errorf("client: cannot list the groups of %s: %w", s.Address, s.Err)
		default:
			failures, mayPass = errors.Join(failures, fmt.Errorf("%s: %w", s.Address, s.Err)), mayPass || !remote.RefusesClient(s.Err)
		}
	}
	switch {
	case len(census.opened) > 0:
		return census, false, nil
	case mayPass && !errors.Is(failures, wire.ErrDenied):
		return none, true, failures
	}
	return none, false, fmt.Errorf("client: cannot list the cluster's groups: %w", failures)
}

// openedGroups returns the groups whose replicas run on the server.
func openedGroups(s *remote.Status) map[raft.GroupID]bool {
	set := make(map[raft.GroupID]bool, len(s.Groups))
	for i := range s.Groups {
		set[s.Groups[i].Group] = s.Groups[i].Fenced == ""
	}
	return set
}
