package archive

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/raft"
)

// The defaults of Options.
const (
	DefaultRetention    = 7 * 24 * time.Hour
	DefaultFullInterval = 24 * time.Hour
	DefaultInterval     = time.Second
)

// Options are the settings of Run. The zero value suits most callers.
type Options struct {
	// Retention is how far back every state can be restored. Older objects are deleted, except those that such a
	// restore needs, and except the newest good full backup.
	//
	// The archive records its retention. Zero means DefaultRetention or the recorded one, whichever is longer. Any other
	// value shortens the recorded one only after 30 Intervals, and only if the archiver is not standing by.
	Retention time.Duration
	// FullInterval is the time between two full backups. A restore may have to replay this much of the log.
	FullInterval time.Duration
	// Interval is the time between two writes of new entries. If the whole cluster is lost, the archive lacks about the
	// last Interval of writes. The archiver's other periods, such as the pause before a retry, are multiples of it.
	Interval time.Duration
	// Logger receives the archiver's progress and its problems. If it is nil, nothing is logged.
	Logger *slog.Logger
	// Problem, if not nil, is called when the archiver's problems change: with an error that describes all of them, or
	// with nil if none is left. It is also called after the first write. A failure that ends within 30 Intervals is
	// only logged. Calls do not overlap.
	Problem func(error)
}

// The archiver's periods, as multiples of Options.Interval.
const (
	idleIntervals    = 5   // between writes to the store while the group is idle
	watchIntervals   = 10  // between checks for another archiver, and between progress reports
	problemIntervals = 30  // before an ongoing failure is reported to Options.Problem
	retryIntervals   = 60  // the longest pause after a failed full backup
	gapIntervals     = 120 // between two searches for lost objects
	upkeepIntervals  = 300 // between two rounds of merging and deleting
)

// Run archives all groups of the cluster until ctx is done. If the client has chosen a group, Run archives only that
// group. Otherwise it notices a new group within 10 Intervals. Each group has its own connection, objects and full
// backups. That includes the catalog of shards and every active shard.
//
// Run needs the admin right. It keeps retrying while the cluster or the store is unavailable, and continues an existing
// archive where it ends. If the cluster has deleted entries that are not archived yet, Run reports the gap and takes a
// new full backup.
//
// Any number of archivers may share a store. The one that started first does the work, and the others stand by. The
// servers report the archive as behind if all archivers stop or fail for some minutes; see docs/operate/backup.md#start-an-archive.
//
// When ctx is done, Run stores the entries that it has read and returns nil, or an error if it cannot store them. It
// returns earlier only if the store holds unrelated data (ErrForeign), or has a newer format (backup.ErrVersion).
func Run(ctx context.Context, c *client.Client, to Store, o Options) error {
	if mount := mountPointOf(to); mount != "" {
		to = mountedStore{to, mount}
	}
	if c.ChosenGroup() != 0 {
		return run(ctx, clientSource{c, nil}, to, o)
	}
	if err := o.complete(); err != nil {
		return err
	}
	return runCluster(ctx, c, to, o)
}

// complete checks the options and fills in the defaults, except that of Retention.
func (o *Options) complete() error {
	if o.Retention < 0 || o.FullInterval < 0 || o.Interval < 0 {
		return errors.New("archive: Options.Retention, FullInterval and Interval must not be negative")
	}
	o.FullInterval = cmp.Or(o.FullInterval, DefaultFullInterval)
	o.Interval, o.Logger = cmp.Or(o.Interval, DefaultInterval), cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	return nil
}

// source is the part of a client that an archiver uses.
type source interface {
	Identity(context.Context) (raft.ClusterID, raft.GroupID, error)
	Backup(context.Context, io.Writer, client.BackupOptions) (backup.Info, error)
	record(ctx context.Context, info backup.Info, lagMax time.Duration) error
	follow(after client.LogPosition) follower
}

type follower interface {
	Next(context.Context) (client.LogBatch, error)
	Close()
}

type clientSource struct {
	*client.Client
	fulls chan struct{} // if not nil, it limits the concurrent backups of several groups
}

func (c clientSource) Backup(ctx context.Context, to io.Writer, o client.BackupOptions) (backup.Info, error) {
	if c.fulls != nil {
		select {
		case c.fulls <- struct{}{}:
			defer func() { <-c.fulls }()
		case <-ctx.Done():
			return backup.Info{}, context.Cause(ctx)
		}
	}
	if c.ChosenGroup() == 0 { // Select the default group to exclude the shards, which have their own archives.
		return c.Group(raft.DefaultGroup).Backup(ctx, to, o)
	}
	return c.Client.Backup(ctx, to, o)
}

func (c clientSource) record(ctx context.Context, info backup.Info, lagMax time.Duration) error {
	return admin.Of(c.Client).RecordArchive(ctx, info, lagMax)
}

func (c clientSource) follow(after client.LogPosition) follower {
	return c.FollowLog(after, client.FollowOptions{})
}

// archiver archives one group during a call of Run.
type archiver struct {
	Options
	source   source
	store    Store
	owner    owner
	writer   string
	problems *problems
	progress *progress
	// tails and fulls count the log objects and full backups started so far. Each is used by only one goroutine at a time.
	tails, fulls uint64

	// rounds is set for a shard. The shard has used the listing of listedRound, or has changed its objects in that round.
	rounds      *shardRounds
	listedRound int64
	gapRounds   *shardRounds // the shorter rounds of findGaps; set for a shard

	extraTask func(context.Context, *shift) error // optional; runs whenever the archiver is active rather than on standby
}

func run(ctx context.Context, from source, to Store, o Options) error {
	if err := o.complete(); err != nil {
		return err
	}
	return newArchiver(from, to, o).run(ctx)
}

// newArchiver returns an archiver with a new writer id. Options.complete must have filled in the defaults of o.
func newArchiver(from source, to Store, o Options) *archiver {
	var random [4]byte
	_, _ = rand.Read(random[:]) // rand.Read never returns an error.
	return &archiver{
		Options: o, source: from, store: to, problems: newProblems(o),
		writer: fmt.Sprintf("%012x%x", uint64(max(time.Now().UnixMilli(), 0))%(1<<48), random),
	}
}

func (a *archiver) run(ctx context.Context) error {
	err := a.retry(ctx, "reach the cluster", func() (err error) {
		a.owner.cluster, a.owner.group, err = a.source.Identity(ctx)
		return err
	})
	for err == nil {
		if err = a.work(ctx); errors.Is(err, errStandBy) {
			err = a.standBy(ctx)
		}
	}
	if errors.Is(err, errStopped) {
		return nil
	}
	return err
}

var (
	errStopped = errors.New("archive: stopped")
	errStandBy = errors.New("archive: another archiver is working")
)

// isFinal reports whether err is permanent, so that only an operator can fix it.
func isFinal(err error) bool { return errors.Is(err, ErrForeign) || errors.Is(err, backup.ErrVersion) }

// retry calls do until it succeeds or fails with a permanent error (see isFinal). If ctx ends first, it returns errStopped.
func (a *archiver) retry(ctx context.Context, task string, do func() error) error {
	for {
		err := do()
		if isFinal(err) {
			return err
		}
		if err != nil && ctx.Err() != nil {
			return errStopped
		}
		a.problems.note(task, err)
		if err == nil {
			return nil
		}
		if !clock.Sleep(ctx, a.Interval) {
			return errStopped
		}
	}
}

// list lists the archive, and checks that the store is empty or belongs to this archiver's cluster and group.
func (a *archiver) list(ctx context.Context, unusable map[string]error) (*catalog, error) {
	c, err := a.readCatalog(ctx, unusable)
	switch {
	case err != nil:
		return nil, err
	case len(c.all) == 0 && len(c.otherFiles) > 0:
		return nil, fmt.Errorf("%w: %s is not an archive, and it contains %s; choose a new or empty destination", ErrForeign, a.store, c.describeOthers())
	case len(c.all) > 0:
		return c, a.checkOwner(c.owner, a.owner)
	}
	return c, nil
}

func (a *archiver) readCatalog(ctx context.Context, unusable map[string]error) (*catalog, error) {
	if !a.isShard() || a.listedRound == a.rounds.current() {
		return readCatalog(ctx, a.store, unusable)
	}
	a.listedRound = a.rounds.current()
	l, err := a.rounds.list(ctx)
	if err != nil {
		return nil, err
	}
	return l.catalog(a.owner.group, unusable)
}

func (a *archiver) checkOwner(stored, running owner) error {
	if stored == running {
		return nil
	}
	return fmt.Errorf("%w: %s is the archive of %s, but this is %s; choose another destination (a restored cluster needs "+
		"a new one: {cluster} in a destination stands for the cluster id)", ErrForeign, a.store, stored, running)
}

// work archives until ctx is done, a permanent error occurs, or an older archiver is found.
func (a *archiver) work(ctx context.Context) error {
	s := &shift{archiver: a, wakeKeeper: make(chan struct{}, 1), fullBegun: make(chan struct{}, 1)}
	var start resumption
	err := a.retry(ctx, "open the archive", func() (err error) {
		start, err = s.resume(ctx)
		return err
	})
	if err != nil {
		return err
	}
	a.Logger.Info("archiving", "destination", a.store.String(), "after", uint64(start.position.Index))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	tasks := []func(context.Context) error{
		func(ctx context.Context) error { return s.followLog(ctx, start) },
		func(ctx context.Context) error { return s.keep(ctx, start.damaged) },
		func(ctx context.Context) error { return s.watch(ctx, start.tails) },
		s.findGaps,
	}
	if a.extraTask != nil {
		tasks = append(tasks, func(ctx context.Context) error { return a.extraTask(ctx, s) })
	}
	results := make([]error, len(tasks))
	var running sync.WaitGroup
	for i, task := range tasks {
		running.Go(func() {
			defer cancel()
			results[i] = task(ctx)
		})
	}
	running.Wait()
	for _, wanted := range []func(error) bool{
		isFinal,
		func(err error) bool { return errors.Is(err, errStandBy) },
		func(err error) bool { return !errors.Is(err, errStopped) },
	} {
		for _, err := range results {
			if wanted(err) {
				return err
			}
		}
	}
	return errStopped
}

// standBy waits until two consecutive checks find no new writes from another archiver.
func (a *archiver) standBy(ctx context.Context) error {
	a.Logger.Info("another archiver is writing to the destination; standing by", "destination", a.store.String())
	a.problems.clear()
	var seen tailSet
	for silent := 0; silent < 2; {
		if !clock.Sleep(ctx, watchIntervals*a.Interval) {
			return errStopped
		}
		writers, err := seen.update(ctx, a.store)
		silent++
		if err == nil && len(writers) > 0 { // an error counts as no activity; a.work reports it if it persists
			silent = 0
		}
	}
	return nil
}

// tailSet holds the names of the tail objects that the previous listing found.
type tailSet map[string]bool

// update lists the tail objects again, and returns the writer ids of those that were not in s before.
func (s *tailSet) update(ctx context.Context, store Store) (writers []string, err error) {
	listed, err := store.List(ctx, kindTail)
	if osfile.IgnoreMissing(err) != nil {
		return nil, err
	}
	now := tailSet{}
	for _, stored := range listed {
		now[stored.Name] = true
		if o, ok := parseName(stored); ok && !(*s)[stored.Name] {
			writers = append(writers, o.writer)
		}
	}
	*s = now
	return writers, nil
}
