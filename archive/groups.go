package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// The archive of a cluster with several groups is one independent archive for each group, in one store. The objects of
// an additional group have the prefix "gN.", and the empty object "gN.group" says that the group exists.

const (
	groupMarker = "group"
	// catalogMarker replaces groupMarker for the catalog of shards. The shards have no marker: the catalog lists them.
	catalogMarker = "catalog"
	// fullsAtOnce limits the concurrent full backups of all groups. A server makes at most 8 backups at a time.
	fullsAtOnce = 3
)

var groupPrefixRegexp = regexp.MustCompile(`^g([1-9][0-9]*)\.`)

func groupPrefix(group raft.GroupID) string { return fmt.Sprintf("g%d.", group) }

func isMarker(name string) bool { return name == groupMarker || name == catalogMarker }

// groupStore is the part of a store that holds one additional group.
type groupStore struct {
	whole Store
	group raft.GroupID
}

func (s groupStore) Put(ctx context.Context, name string, from io.Reader, sizeHint int64) error {
	return s.whole.Put(ctx, groupPrefix(s.group)+name, from, sizeHint)
}

func (s groupStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	return s.whole.Get(ctx, groupPrefix(s.group)+name)
}

func (s groupStore) List(ctx context.Context, prefix string) (objects []Object, err error) {
	listed, err := s.whole.List(ctx, groupPrefix(s.group)+prefix)
	for _, o := range listed {
		if o.Name = strings.TrimPrefix(o.Name, groupPrefix(s.group)); !isMarker(o.Name) {
			objects = append(objects, o)
		}
	}
	return objects, err
}

func (s groupStore) Delete(ctx context.Context, name string) error {
	return s.whole.Delete(ctx, groupPrefix(s.group)+name)
}

// Sweep does nothing, because the archiver of the default group sweeps the whole store.
func (s groupStore) Sweep(context.Context) error { return nil }

func (s groupStore) String() string { return fmt.Sprintf("%s (group %d)", s.whole, s.group) }

// splitName returns the additional group to which an object belongs, and its name within that group. For any other object
// it returns 0 and the whole name.
func splitName(name string) (raft.GroupID, string) {
	if m := groupPrefixRegexp.FindStringSubmatch(name); m != nil {
		id, err := strconv.ParseUint(m[1], 10, 64)
		if rest := name[len(m[0]):]; err == nil && (isMarker(rest) || isNote(rest) || nameRegexp.MatchString(rest)) {
			return raft.GroupID(id), rest
		}
	}
	return 0, name
}

// clusterArchiver runs an archiver for each group of a cluster.
type clusterArchiver struct {
	options Options
	client  *client.Client
	store   Store
	fulls   chan struct{} // a token for each full backup in progress
	cancel  context.CancelFunc
	running sync.WaitGroup

	progress *progress

	mu       sync.Mutex
	problems map[raft.GroupID]error // current problem by group; key 0 is for errors in finding new groups
	failure  error
}

func runCluster(ctx context.Context, c *client.Client, to Store, o Options) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a := &clusterArchiver{
		options: o, client: c, store: to, cancel: cancel, fulls: make(chan struct{}, fullsAtOnce), problems: map[raft.GroupID]error{},
		progress: &progress{interval: o.Interval, groups: map[raft.GroupID]groupProgress{}},
	}
	a.start(func() error { return a.archiverOf(raft.DefaultGroup, clientSource{c, nil}, to).run(ctx) })
	problems := newProblems(a.optionsOf(0))
	for known := map[raft.GroupID]bool{raft.DefaultGroup: true}; ctx.Err() == nil; clock.Sleep(ctx, watchIntervals*o.Interval) {
		// Do not report an unreachable cluster or a wrong destination here: the default group's archiver does that.
		if err := a.addGroups(ctx, known); ctx.Err() == nil && !isFinal(err) && !errors.Is(err, client.ErrNotSent) {
			problems.note("look for new groups", err)
		}
	}
	a.running.Wait()
	return a.failure
}

// start runs one archiver in a goroutine. When that archiver returns, all others are cancelled.
func (a *clusterArchiver) start(archive func() error) {
	a.running.Go(func() {
		defer a.cancel()
		if err := archive(); err != nil {
			a.mu.Lock()
			defer a.mu.Unlock()
			a.failure = cmp.Or(a.failure, err)
		}
	})
}

// addGroups starts an archiver for each group that is not known yet.
func (a *clusterArchiver) addGroups(ctx context.Context, known map[raft.GroupID]bool) error {
	groups, hasCatalog, err := a.client.ApplicationGroups(ctx)
	if hasCatalog {
		groups = append(groups, wire.CatalogGroup)
	}
	if groups = slices.DeleteFunc(groups, func(g raft.GroupID) bool { return known[g] }); len(groups) == 0 {
		return err
	}
	first := archiver{store: a.store}
	if first.owner.cluster, first.owner.group, err = a.client.Identity(ctx); err != nil {
		return err
	}
	if _, err := first.list(ctx, nil); err != nil { // nothing may be written to the store of another cluster or program
		return err
	}
	for _, group := range groups {
		// Write a marker first. If the group then cannot be archived, a restore fails instead of silently omitting it.
		store, marker := groupStore{a.store, group}, groupMarker
		if hasCatalog && group == wire.CatalogGroup {
			marker = catalogMarker
		}
		if err := store.Put(ctx, marker, strings.NewReader(""), 0); err != nil {
			return err
		}
		c := a.client.Group(group)
		known[group] = true
		one := a.archiverOf(group, clientSource{c, a.fulls}, store)
		if marker == catalogMarker {
			one.extraTask = func(ctx context.Context, s *shift) error { return a.followShards(ctx, s, c) }
		}
		a.start(func() error { return one.run(ctx) })
	}
	return nil
}

func (a *clusterArchiver) archiverOf(group raft.GroupID, from source, to Store) *archiver {
	one := newArchiver(from, to, a.optionsOf(group))
	one.progress = a.progress
	return one
}

// optionsOf returns the options for one group's archiver. Their Problem callback combines the problems of all groups.
func (a *clusterArchiver) optionsOf(group raft.GroupID) Options {
	o := a.options
	if group > raft.DefaultGroup {
		o.Logger = o.Logger.With("group", uint64(group))
	}
	o.Problem = func(problem error) {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.problems, group)
		if problem != nil && group > raft.DefaultGroup {
			a.problems[group] = fmt.Errorf("group %d: %w", group, problem)
		} else if problem != nil {
			a.problems[group] = problem
		}
		if a.options.Problem != nil {
			a.options.Problem(a.describeProblems())
		}
	}
	return o
}

// describeProblems joins the problems of the first few groups and counts the rest, because an unreachable store causes
// the same problem in every group.
func (a *clusterArchiver) describeProblems() error {
	const shown = 3
	groups := slices.Sorted(maps.Keys(a.problems))
	var all []error
	for _, group := range groups[:min(len(groups), shown)] {
		all = append(all, a.problems[group])
	}
	if len(groups) > shown {
		all = append(all, fmt.Errorf("%d more groups have problems", len(groups)-shown))
	}
	return errors.Join(all...)
}
