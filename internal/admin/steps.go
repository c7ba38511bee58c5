package admin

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

// AllGroupsOptions has the fields of client.AllGroupsOptions, which documents them.
type AllGroupsOptions struct {
	RetryTime time.Duration
	Progress  func(done, total int)
}

const (
	// groupsAtOnce limits how many groups a request works on concurrently. Each needs its own connection, and may send a
	// snapshot.
	groupsAtOnce = 16
	// retryTimeDefault is the default of AllGroupsOptions.RetryTime.
	retryTimeDefault = 2 * time.Second
)

// groupStep is one group's part of a request. one works on that group, and i is the group's position in the list.
type groupStep func(ctx context.Context, one *Admin, i int) error

// stepGroups runs step for the groups, which are in ascending order. It starts no further group after a failure. The
// default group comes after all others have succeeded, so a caller that sees its step done knows that all are done.
func (a *Admin) stepGroups(ctx context.Context, groups []raft.GroupID, progress func(int, int), step groupStep) (done []bool, err error) {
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
			err := a.WithSeparate(groups[i], func(one Cluster) error { return step(ctx, &Admin{one}, i) })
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

// checkGroups runs a step that changes nothing. A group that has no leader fails it within groupsWaitMax.
func (a *Admin) checkGroups(ctx context.Context, groups []raft.GroupID, o AllGroupsOptions, check groupStep) error {
	_, err := a.stepGroups(ctx, groups, nil, func(ctx context.Context, one *Admin, i int) error {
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
func (a *Admin) changeGroups(ctx context.Context, groups []raft.GroupID, o AllGroupsOptions, change groupStep) error {
	done, err := a.stepGroups(ctx, groups, o.Progress, change)
	if err == nil {
		return nil
	}
	var left []raft.GroupID
	for i, id := range groups {
		if !done[i] {
			left = append(left, id)
		}
	}
	if len(left) < len(groups) && !errors.Is(err, wire.ErrUnknown) {
		// Every other error promises that nothing was changed.
		err = partlyDoneError{err}
	}
	return fmt.Errorf("%w; %d of %d groups are done; repeat the request for groups %s", err, len(groups)-len(left), len(groups), wire.NameGroups(left))
}

// partlyDoneError is the error of a request that has changed some groups.
type partlyDoneError struct{ error }

func (e partlyDoneError) Unwrap() []error { return []error{wire.ErrUnknown, e.error} }

// repeat calls request until it succeeds, fails for a lasting reason, or RetryTime has passed.
func (o AllGroupsOptions) repeat(ctx context.Context, request func() error) error {
	mayPass := func(err error) bool {
		return !errors.Is(err, wire.ErrUnknown) && slices.ContainsFunc(
			[]error{wire.ErrBusy, wire.ErrChangeUnsafe, wire.ErrChangeOpen, wire.ErrTransferOpen}, func(e error) bool { return errors.Is(err, e) })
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
