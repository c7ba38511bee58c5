package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	// setGroupsAtOnce is how many groups are backed up concurrently. A server makes at most 8 backups at a time.
	setGroupsAtOnce = 3
	// setBufferBytes is the size up to which a group's backup is collected in memory, while other groups are written.
	setBufferBytes = 2 << 20
	// setOutputWaitMax is how long a backup larger than setBufferBytes waits for its turn to write to the backup set. A
	// server keeps an unread backup for only a minute, which includes the 25 s that its last part needs while
	// setGroupsAtOnce downloads share 1 Mbit/s.
	setOutputWaitMax = 25 * time.Second
)

// backupGroups implements Backup. accept can refuse the planned backup before any server does work for it.
func (a *Admin) backupGroups(ctx context.Context, to io.Writer, o BackupOptions, accept func(backup.Info) error) (backup.Info, error) {
	if rate := o.BytesPerSecondMax; rate != 0 && rate < backupRateMin {
		return backup.Info{}, fmt.Errorf("client: BytesPerSecondMax is %d, must be 0 or at least %d", rate, backupRateMin)
	}
	groups, hasCatalog := []raft.GroupID{a.Servers().ID}, false
	if a.ChosenGroup() == 0 {
		var err error
		if groups, hasCatalog, err = a.ApplicationGroups(ctx); err != nil {
			return backup.Info{}, err
		}
	}
	if hasCatalog || slices.ContainsFunc(groups, func(g raft.GroupID) bool { return g != a.Servers().ID }) {
		return a.backupSet(ctx, to, o, groups, hasCatalog, accept)
	}
	info, err := groupBackup{servers: a.Servers(), options: o, wholeCluster: a.ChosenGroup() == 0, accept: accept}.writeTo(ctx, to)
	if !errors.Is(err, errHasShards) {
		return info, err
	}
	if groups, err = a.Groups(ctx); err != nil {
		return backup.Info{}, err
	}
	reserved, _ := slices.BinarySearch(groups, catalog.Group)
	return a.backupSet(ctx, to, o, groups[:reserved], true, accept)
}

// plannedBackup describes the backup of a group whose last entry is not known yet.
func plannedBackup(cluster raft.ClusterID, group raft.GroupID) backup.Info {
	return backup.Info{Cluster: cluster, Snapshot: raft.SnapshotMeta{Group: group}, Last: math.MaxUint64}
}

func plannedSet(cluster raft.ClusterID, groups []raft.GroupID) (planned backup.Info) {
	for _, group := range groups {
		planned.Parts = append(planned.Parts, plannedBackup(cluster, group))
	}
	return planned
}

// setDownload is the state of one running backup of several groups.
type setDownload struct {
	admin   *Admin
	options BackupOptions
	catalog *catalog.State // the catalog of shards; nil if the cluster has no catalog
	deleted sync.Map       // has the names of the shard sets that were deleted during the backup
	// silent holds the addresses that did not answer at the start. They are skipped, which saves seconds per group.
	silent map[string]error

	output      chan struct{} // a semaphore of capacity 1 that guards set and hasOpenPart; see withOutput
	set         *backup.SetWriter
	hasOpenPart bool // set has only the beginning of a group

	reportMu          sync.Mutex // held while Progress or Notice runs
	bytes             int64
	finished, planned int64 // number of groups backed up so far, and in total
}

func (a *Admin) backupSet(
	ctx context.Context, to io.Writer, o BackupOptions, groups []raft.GroupID, hasCatalog bool, accept func(backup.Info) error,
) (backup.Info, error) {
	d := &setDownload{admin: a, options: o, silent: make(map[string]error), output: make(chan struct{}, 1)}
	cluster, err := d.survey(a.Servers().Survey(ctx), !hasCatalog || len(groups) > 1)
	if err != nil {
		return backup.Info{}, err
	}
	if hasCatalog {
		groups, err = d.beginShardedSet(ctx, to, cluster, groups, accept)
	} else if err = accept(plannedSet(cluster, groups)); err == nil {
		d.set, err = backup.NewSetWriter(to, cluster, groups)
	}
	d.planned = int64(len(groups))
	if err != nil {
		return backup.Info{}, err
	}
	if _, err := d.addGroup(ctx, groups[0]); err != nil { // Never omit the first group: a new cluster needs it.
		return backup.Info{}, fmt.Errorf("group %d: %w", groups[0], err)
	}
	if err := d.addAll(ctx, groups[1:]); err != nil {
		return backup.Info{}, err
	}
	return d.set.Close()
}

// survey records the servers that did not answer in d.silent, and returns the cluster id that the other servers report.
func (d *setDownload) survey(found []remote.Answer, mayMissGroups bool) (raft.ClusterID, error) {
	for _, s := range found {
		if s.Server != 0 {
			continue
		}
		d.silent[s.Address] = s.Err
		if mayMissGroups {
			d.options.notify("%s does not answer; a group that no other server hosts would not be in the backup", s.Address)
		}
	}
	return remote.ClusterOf(found)
}

// addAll backs up the groups concurrently, and stops at the first failure that the set cannot tolerate.
func (d *setDownload) addAll(ctx context.Context, groups []raft.GroupID) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	atOnce := setGroupsAtOnce
	if d.options.BytesPerSecondMax != 0 {
		atOnce = 1
	}
	forEach(groups, atOnce, func(_ int, group raft.GroupID) {
		if ctx.Err() != nil {
			return
		}
		if err := d.addOrOmit(ctx, group); err != nil {
			fail(err)
		}
	})
	return context.Cause(ctx)
}

func (d *setDownload) addOrOmit(ctx context.Context, group raft.GroupID) (err error) {
	defer remote.RecoverAsError(&err) // the caller's writer and callbacks run on this goroutine
	var written bool
	if shard := d.shardOf(group); shard != nil {
		written, err = d.addShard(ctx, shard)
	} else {
		written, err = d.addGroup(ctx, group)
	}
	switch {
	case err == nil || ctx.Err() != nil:
		return err
	case written || errors.Is(err, wire.ErrDenied): // A partial backup is no cure for a missing right.
		return fmt.Errorf("group %d: %w", group, err)
	case !d.options.Partial:
		return fmt.Errorf("%w: group %d cannot be backed up: %w", backup.ErrMissing, group, err)
	}
	return d.withOutput(ctx, nil, func() error { return d.set.Omit(group, err.Error()) })
}

// errOutputBusy aborts a download that has waited so long for the set's output that its backup would expire on the server.
var errOutputBusy = errors.New("another group is being written")

// withOutput calls use while no other group uses d.set. It returns errOutputBusy if timeout comes first.
func (d *setDownload) withOutput(ctx context.Context, timeout <-chan time.Time, use func() error) error {
	select {
	case d.output <- struct{}{}:
	case <-timeout:
		return errOutputBusy
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { <-d.output }()
	if d.hasOpenPart { // Nothing may follow an incomplete group. Its failure is about to end ctx, and is the one to report.
		<-ctx.Done()
		return context.Cause(ctx)
	}
	return use()
}

// addGroup writes one group to the set. If it returns an error and written is true, the set is unusable.
func (d *setDownload) addGroup(ctx context.Context, group raft.GroupID) (written bool, err error) {
	var info backup.Info
	write := func(part *setPart) (err error) {
		written = true
		info, err = d.writePart(part)
		return err
	}
	awaitOutputAndWrite := func(part *setPart) error {
		return d.withOutput(ctx, part.expiry(), func() error { return write(part) })
	}
	began := time.Now()
	err = withPart(d.source(ctx, group, d.silent), awaitOutputAndWrite)
	hasWaitedEnough := ctx.Err() != nil || errors.Is(err, wire.ErrNoLeader)
	mayRetry := err != nil && !written && !hasWaitedEnough
	// Try once more, and now also ask the servers that did not answer at the start.
	switch again := d.source(ctx, group, nil); {
	case !mayRetry:
	case errors.Is(err, errOutputBusy):
		err = d.withOutput(ctx, nil, func() error { return withPart(again, write) })
	default:
		err = withPart(again, awaitOutputAndWrite)
	}
	if err != nil {
		return written, err
	}
	d.report(func() { d.finished++ })
	if rate := d.options.BytesPerSecondMax; rate != 0 { // Pause between groups too, to keep within the rate limit.
		clock.Sleep(ctx, time.Until(began.Add(time.Duration(float64(info.Bytes)/float64(rate)*float64(time.Second)))))
	}
	return true, nil
}

// writePart copies a group's backup to the set. It must run inside withOutput.
func (d *setDownload) writePart(part *setPart) (backup.Info, error) {
	d.hasOpenPart = true
	for {
		n, err := d.set.Write(part.buffer.Bytes())
		d.reportProgress(n)
		if err != nil {
			return backup.Info{}, err
		}
		if part.isLast {
			break
		}
		if err := part.readMore(); err != nil {
			return backup.Info{}, err
		}
	}
	err := d.set.EndPart(part.info)
	d.hasOpenPart = err != nil
	return part.info, err
}

func (d *setDownload) reportProgress(bytes int) {
	if d.options.Progress != nil {
		d.report(func() { // Estimate the total size from the average of the groups so far.
			d.bytes += int64(bytes)
			d.options.Progress(d.bytes, max(d.bytes, d.bytes/(d.finished+1)*d.planned))
		})
	}
}

// source returns the download of a group, which skips the silent servers.
func (d *setDownload) source(ctx context.Context, group raft.GroupID, silent map[string]error) partSource {
	servers := d.admin.Servers()
	servers.ID, servers.Skip = group, silent
	o := d.options
	if shard := d.shardOf(group); shard != nil && (!slices.Contains(shard.Wanted, o.Server) || d.catalog.IsMoving(shard)) {
		o.Server = 0
	}
	o.Progress, o.Notice = nil, func(message string) {
		d.report(func() { d.options.notify("group %d: %s", group, message) })
	}
	return func(to io.Writer) (backup.Info, error) {
		return groupBackup{servers: servers, options: o}.writeTo(ctx, to)
	}
}

func (d *setDownload) report(call func()) {
	d.reportMu.Lock()
	defer d.reportMu.Unlock()
	call()
}
