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

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// The archive of a cluster with several groups is one independent archive for each group, in one store. The objects of
// an additional group have the prefix "gN.", and the empty object "gN.group" says that the group exists.

const (
	groupMarker = "group"
	// fullsAtOnce limits the concurrent full backups of all groups. A server makes at most 8 backups at a time.
	fullsAtOnce = 3
)

// errShards explains the marker of a catalog, which has no objects.
var errShards = errors.New("the cluster has shards, which an archive does not hold: back them up with `oarlock backup`")

var groupPrefixRegexp = regexp.MustCompile(`^g([1-9][0-9]*)\.`)

func groupPrefix(group raft.GroupID) string { return fmt.Sprintf("g%d.", group) }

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
		if o.Name = strings.TrimPrefix(o.Name, groupPrefix(s.group)); o.Name != groupMarker {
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

// additionalGroups returns the groups of which a store has a marker or any other object, in ascending order.
func additionalGroups(ctx context.Context, store Store) (groups []raft.GroupID, err error) {
	listed, err := store.List(ctx, "g")
	if ignoreMissing(err) != nil {
		return nil, fmt.Errorf("archive: cannot list %s: %w", store, err)
	}
	for _, o := range listed {
		if group, ok := groupOfName(o.Name); ok {
			groups = append(groups, group)
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups), nil
}

// groupOfName returns the additional group to which an object belongs.
func groupOfName(name string) (raft.GroupID, bool) {
	m := groupPrefixRegexp.FindStringSubmatch(name)
	if m == nil {
		return 0, false
	}
	id, err := strconv.ParseUint(m[1], 10, 64)
	rest := name[len(m[0]):]
	return raft.GroupID(id), err == nil && (rest == groupMarker || nameRegexp.MatchString(rest))
}

// clusterArchiver runs an archiver for each group of a cluster.
type clusterArchiver struct {
	options Options
	client  *client.Client
	store   Store
	fulls   chan struct{} // a token for each full backup in progress
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex
	problems map[raft.GroupID]error // 0 stands for the search for groups
	failure  error
}

func runCluster(ctx context.Context, c *client.Client, to Store, o Options) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a := &clusterArchiver{
		options: o, client: c, store: to, cancel: cancel, fulls: make(chan struct{}, fullsAtOnce), problems: map[raft.GroupID]error{},
	}
	a.start(func() error { return run(ctx, clientSource{c, nil}, to, a.optionsOf(raft.DefaultGroup)) })
	problems := newProblems(a.optionsOf(0))
	for known := map[raft.GroupID]bool{raft.DefaultGroup: true}; ctx.Err() == nil; sleep(ctx, watchIntervals*o.Interval) {
		// The archiver of the default group reports an unreachable cluster and a foreign store.
		if err := a.addGroups(ctx, known); ctx.Err() == nil && !isFinal(err) && !errors.Is(err, client.ErrNotSent) {
			problems.note("look for new groups", err)
		}
	}
	a.running.Wait()
	return a.failure
}

// start runs one archiver. It ends only when all must end.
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
		// With the marker, a group that cannot be archived fails a restore instead of being left out.
		store := groupStore{a.store, group}
		if err := store.Put(ctx, groupMarker, strings.NewReader(""), 0); err != nil {
			return err
		}
		if hasCatalog && group == wire.CatalogGroup {
			known[group] = true
			a.options.Logger.Error("the archive is incomplete", "error", errShards)
			a.optionsOf(group).Problem(errShards)
			continue
		}
		c, err := a.client.ForGroup(group)
		if err != nil {
			return err
		}
		known[group] = true
		a.start(func() error {
			return errors.Join(run(ctx, clientSource{c, a.fulls}, store, a.optionsOf(group)), c.Close())
		})
	}
	return nil
}

// optionsOf returns options whose problems are reported together with those of the other groups.
func (a *clusterArchiver) optionsOf(group raft.GroupID) Options {
	o := a.options
	if group > raft.DefaultGroup {
		o.Logger = o.Logger.With("group", uint64(group))
	}
	o.Problem = func(problem error) {
		a.mu.Lock()
		defer a.mu.Unlock()
		if delete(a.problems, group); problem != nil && group > raft.DefaultGroup {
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

// describeProblems shows the first few groups, because an unreachable store is a problem of each.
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

// exportSet writes a backup set of the default group and the given additional ones.
func exportSet(ctx context.Context, from Store, groups []raft.GroupID, at Point, to io.Writer) (backup.Info, error) {
	if at.Index != 0 {
		return backup.Info{}, fmt.Errorf("%w: %s holds several groups, and each has its own indexes: choose the state by its time, "+
			"or name one group", ErrUnreachable, from)
	}
	first, err := prepareExport(ctx, from, at)
	if err != nil {
		return backup.Info{}, err
	}
	exports := []*export{first}
	var missing []backup.Missing
	for _, group := range groups {
		e, err := prepareExport(ctx, groupStore{from, group}, at)
		if group == wire.CatalogGroup && errors.Is(err, ErrEmpty) {
			err = fmt.Errorf("%w: %w", ErrUnreachable, errShards)
		}
		switch {
		case err == nil:
			exports = append(exports, e)
		case !errors.Is(err, ErrUnreachable) && !errors.Is(err, ErrEmpty):
			return backup.Info{}, err
		case at.Partial:
			missing = append(missing, backup.Missing{Group: group, Reason: err.Error()})
		default:
			return backup.Info{}, fmt.Errorf("%w: %w", backup.ErrMissing, err)
		}
	}
	set, err := backup.NewSetWriter(to, first.info.Cluster, append(groups, first.info.Snapshot.Group))
	if err != nil {
		return backup.Info{}, err
	}
	for _, e := range exports {
		part, err := e.write(ctx, set)
		if err == nil {
			err = set.EndPart(part)
		}
		if err != nil {
			return backup.Info{}, err
		}
	}
	for _, m := range missing {
		if err := set.Omit(m.Group, m.Reason); err != nil {
			return backup.Info{}, err
		}
	}
	return set.Close()
}

// describeGroups calls describe for the archive of each group in a store.
func describeGroups(ctx context.Context, from Store, describe func(context.Context, Store) (Info, error)) (Info, error) {
	info, failure := describe(ctx, from)
	if info.Objects == 0 {
		return info, failure
	}
	groups, err := additionalGroups(ctx, from)
	failure = cmp.Or(failure, err)
	for _, group := range groups {
		other, err := describe(ctx, groupStore{from, group})
		if other.Group = group; group == wire.CatalogGroup && other.Objects == 0 {
			err = fmt.Errorf("%w: %w", ErrUnreachable, errShards)
		}
		info.Others, failure = append(info.Others, other), cmp.Or(failure, err)
	}
	return info, failure
}
