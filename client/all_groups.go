package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// AllGroupsOptions are the settings of an admin request that covers all groups. The zero value is valid.
type AllGroupsOptions struct {
	// RetryTime is how long a group's request is repeated while its leader refuses it for a reason that may pass. For
	// example, a leader needs an election timeout to notice that a server has stopped. Default: 2 s.
	RetryTime time.Duration
	// Progress is called after each group that is done, one call at a time. It may be nil.
	Progress func(done, total int)
}

const (
	// groupsAtOnce limits how many groups a request works on concurrently. Each needs its own connection, and may send a
	// snapshot.
	groupsAtOnce = 16
	// retryTimeDefault is the default of AllGroupsOptions.RetryTime.
	retryTimeDefault = 2 * time.Second
)

// groupStep is one group's part of a request. c works on that group, and i is the group's position in the list.
type groupStep func(ctx context.Context, c *Client, i int) error

// stepGroups runs step for the groups, which are in ascending order. It starts no further group after a failure. The
// default group comes after all others have succeeded, so a caller that sees its step done knows that all are done.
func (c *Client) stepGroups(ctx context.Context, groups []raft.GroupID, progress func(int, int), step groupStep) (done []bool, err error) {
	done = make([]bool, len(groups))
	var mu sync.Mutex
	var running sync.WaitGroup
	failures, count := make(map[raft.GroupID]error), 0
	slots := make(chan struct{}, groupsAtOnce)
	start := func(i int) {
		slots <- struct{}{}
		mu.Lock()
		defer mu.Unlock()
		if len(failures) > 0 {
			<-slots
			return
		}
		running.Go(func() {
			defer func() { <-slots }()
			err := c.stepGroup(ctx, groups[i], i, step)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures[groups[i]] = err
				return
			}
			if done[i], count = true, count+1; progress != nil {
				progress(count, len(groups))
			}
		})
	}
	last := slices.Index(groups, raft.DefaultGroup)
	for i := range groups {
		if i != last {
			start(i)
		}
	}
	if running.Wait(); last >= 0 {
		start(last)
	}
	running.Wait()
	for _, id := range slices.Sorted(maps.Keys(failures)) {
		err = errors.Join(err, fmt.Errorf("group %d: %w", id, failures[id]))
	}
	return done, err
}

func (c *Client) stepGroup(ctx context.Context, group raft.GroupID, i int, step groupStep) error {
	one, err := c.ForGroup(group)
	if err != nil {
		return err
	}
	defer one.Close() //nolint:errcheck // An admin request opens no session.
	defer context.AfterFunc(c.open, func() { _ = one.Close() })()
	return step(ctx, one, i)
}

// checkGroups runs a step that changes nothing. A group that has no leader fails it within groupsWaitMax.
func (c *Client) checkGroups(ctx context.Context, groups []raft.GroupID, o AllGroupsOptions, check groupStep) error {
	_, err := c.stepGroups(ctx, groups, nil, func(ctx context.Context, one *Client, i int) error {
		ctx, cancel := context.WithTimeout(ctx, groupsWaitMax+o.RetryTime)
		defer cancel()
		return check(ctx, one, i)
	})
	if err != nil {
		return fmt.Errorf("%w; no group was changed", err)
	}
	return nil
}

// changeGroups runs a step that changes the groups. Its error names the groups that are left.
func (c *Client) changeGroups(ctx context.Context, groups []raft.GroupID, o AllGroupsOptions, change groupStep) error {
	done, err := c.stepGroups(ctx, groups, o.Progress, change)
	if err == nil {
		return nil
	}
	var left []raft.GroupID
	for i, id := range groups {
		if !done[i] {
			left = append(left, id)
		}
	}
	if len(left) < len(groups) && !errors.Is(err, ErrUnknown) {
		// Every other error promises that nothing was changed.
		err = partlyDoneError{err}
	}
	return fmt.Errorf("%w; %d of %d groups are done; repeat the request for groups %s", err, len(groups)-len(left), len(groups), wire.NameGroups(left))
}

// partlyDoneError is the error of a request that has changed some groups.
type partlyDoneError struct{ error }

func (e partlyDoneError) Unwrap() []error { return []error{ErrUnknown, e.error} }

// repeat calls request until it succeeds, fails for a lasting reason, or RetryTime has passed.
func (o AllGroupsOptions) repeat(ctx context.Context, request func() error) error {
	mayPass := func(err error) bool {
		return !errors.Is(err, ErrUnknown) && slices.ContainsFunc(
			[]error{ErrBusy, ErrChangeUnsafe, ErrChangeOpen, ErrTransferOpen}, func(e error) bool { return errors.Is(err, e) })
	}
	for began := time.Now(); ; {
		err := request()
		if !mayPass(err) || time.Since(began) >= cmp.Or(o.RetryTime, retryTimeDefault) {
			return err
		}
		select {
		case <-time.After(groupsRetryPause):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", err, context.Cause(ctx))
		}
	}
}

// groupsToCover returns the group that the caller has chosen, or else all groups that no catalog owns.
func (c *Client) groupsToCover(ctx context.Context) (census groupCensus, err error) {
	if c.options.Group == 0 {
		if census, err = c.takeCensus(ctx); err != nil {
			return census, err
		}
	}
	if len(census.groups) == 0 {
		census.groups = []raft.GroupID{c.group()}
	}
	err = c.leaveToCatalog(ctx, &census)
	return census, err
}

// TransferAllGroups transfers leadership in all groups, or in Options.Group if that is set. It returns the groups that
// the request concerns, in ascending order.
//
// If from is not 0, the request concerns the groups that this server leads. If to is not 0, it concerns the groups in
// which that server is a voter, and makes it their leader. Otherwise each leader chooses its successor. At least one of
// the two must be given. With stepDown, a leader steps down even if no server can take over; to must then be 0.
//
// The catalog chooses the leaders of shards, so they are left out. If Options.Group is a shard, to must be given, and
// becomes its preferred leader: see MoveShard.
//
// All groups are checked first. If the error matches ErrUnknown, some leaders may have changed. Repeat the call then.
func (c *Client) TransferAllGroups(ctx context.Context, from, to raft.ServerID, stepDown bool, o AllGroupsOptions) ([]raft.GroupID, error) {
	if from == to || stepDown && to != 0 {
		return nil, fmt.Errorf("%w: name the server that gives up its groups, or another one that takes them over", ErrTransferTarget)
	}
	census, err := c.groupsToCover(ctx)
	if err != nil {
		return nil, err
	}
	if census.catalog && c.options.Group > wire.CatalogGroup {
		return c.transferShard(ctx, from, to)
	}
	concerned := make([]bool, len(census.groups))
	err = c.checkGroups(ctx, census.groups, o, func(ctx context.Context, one *Client, i int) error {
		at, leader, err := one.membersAndLeader(ctx)
		if err != nil || from != 0 && leader != from {
			return err
		}
		concerned[i] = stepDown || slices.ContainsFunc(at.Membership.Voters, func(m raft.Member) bool {
			return m.ID == to || to == 0 && m.ID != leader
		})
		if !concerned[i] && from != 0 {
			return fmt.Errorf("%w: no voter can take over from server %d as requested", ErrTransferTarget, from)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	var groups []raft.GroupID
	for i, id := range census.groups {
		if concerned[i] {
			groups = append(groups, id)
		}
	}
	if len(groups) == 0 && from == 0 {
		return nil, fmt.Errorf("%w: server %d is not a voter of any group", ErrTransferTarget, to)
	}
	return groups, c.changeGroups(ctx, groups, o, func(ctx context.Context, one *Client, _ int) error {
		return o.repeat(ctx, func() error {
			// An election since the check may have done the work. A transfer could then give the group back.
			if _, leader, err := one.membersAndLeader(ctx); err != nil || from != 0 && leader != from {
				return err
			}
			if stepDown {
				return one.StepDown(ctx)
			}
			return one.TransferLeadership(ctx, to)
		})
	})
}

// membersAndLeader returns the committed membership, and the leader that has confirmed it.
func (c *Client) membersAndLeader(ctx context.Context) (at raft.MembershipAt, leader raft.ServerID, err error) {
	for leader == 0 {
		if at, err = c.Members(ctx); err != nil {
			return at, 0, err
		}
		status, err := c.Status(ctx)
		if err != nil {
			return at, 0, err
		}
		for _, g := range status.Groups {
			leader = g.Leader
		}
	}
	return at, leader, nil
}
