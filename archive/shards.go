package archive

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	shards "github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

// Each active shard is archived like an additional group. The catalog's active archiver starts the shards' archivers, so
// a shard's archiver is never on standby. It can therefore list and write to the store less often than other archivers.

// The periods for shards, as multiples of Options.Interval.
const (
	catalogIntervals     = 2                   // between two reads of the catalog
	shardIdleIntervals   = 30                  // replaces idleIntervals
	shardWatchIntervals  = 60                  // replaces watchIntervals
	shardUpkeepIntervals = 4 * upkeepIntervals // replaces upkeepIntervals
)

func (a *archiver) isShard() bool { return a.rounds != nil }

// period returns shard*Interval for a shard's archiver, and other*Interval for any other archiver.
func (a *archiver) period(shard, other time.Duration) time.Duration {
	if a.isShard() {
		return shard * a.Interval
	}
	return other * a.Interval
}

// shardArchiver is the running archiver of one shard.
type shardArchiver struct {
	stop context.CancelFunc
	done chan struct{}
	err  error // set before done is closed
}

// followShards archives the active shards until ctx is done or a permanent error occurs. It runs as a task of s, the
// catalog's active archiver.
func (a *clusterArchiver) followShards(ctx context.Context, s *shift, c *client.Client) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	running := map[raft.GroupID]*shardArchiver{}
	defer func() {
		cancel()
		for group, shard := range running {
			err = errors.Join(err, a.endShard(group, shard))
		}
		if err == nil {
			err = errStopped
		}
	}()
	rounds, gapRounds := newShardRounds(a.store, s.upkeepPeriod(shardUpkeepIntervals)), newShardRounds(a.store, gapIntervals*s.Interval)
	for pruned := rounds.current(); ctx.Err() == nil; clock.Sleep(ctx, catalogIntervals*s.Interval) {
		state, err := shards.Load(ctx, shards.Limited{Caller: c.Group(shards.Group)})
		if ctx.Err() != nil {
			break
		}
		s.problems.note("read the catalog of shards", err)
		if err != nil {
			continue
		}
		for _, r := range state.Groups {
			if r.Phase == shards.Active && running[r.ID] == nil {
				running[r.ID] = a.startShard(ctx, c.Group(r.ID), rounds, gapRounds, cancel)
			}
		}
		if err := a.endFormerShards(state, running); err != nil {
			return err
		}
		a.progress.forgetFormerShards(state)
		if pruned < rounds.current() {
			if err := a.pruneShards(ctx, state, rounds); ctx.Err() == nil {
				s.problems.note("delete the objects of deleted shards", err)
			}
			pruned = rounds.current()
		}
	}
	return nil
}

// startShard starts the archiver of a shard. It calls fail if the archiver ends with an error that needs an operator.
func (a *clusterArchiver) startShard(ctx context.Context, c *client.Client, rounds, gapRounds *shardRounds, fail func()) *shardArchiver {
	ctx, stop := context.WithCancel(ctx)
	shard, group := &shardArchiver{stop: stop, done: make(chan struct{})}, c.ChosenGroup()
	go func() {
		defer close(shard.done)
		// Start after a random delay to spread out the shards' requests. A server reads its log for only a few clients at a time.
		if !clock.Sleep(ctx, rand.N(a.options.Interval)) {
			return
		}
		one := a.archiverOf(group, clientSource{c, a.fulls}, groupStore{a.store, group})
		one.rounds, one.gapRounds = rounds, gapRounds
		if shard.err = one.run(ctx); isFinal(shard.err) {
			fail()
		}
	}()
	return shard
}

// endShard waits for an archiver that has been told to stop, and clears its reported problems.
func (a *clusterArchiver) endShard(group raft.GroupID, shard *shardArchiver) error {
	<-shard.done
	a.optionsOf(group).Problem(nil)
	return shard.err
}

func isActive(state *shards.State, group raft.GroupID) bool {
	r := state.Record(group)
	return r != nil && r.Phase == shards.Active
}

// endFormerShards stops the archivers of the groups that were deleted or replaced.
func (a *clusterArchiver) endFormerShards(state *shards.State, running map[raft.GroupID]*shardArchiver) error {
	var former []raft.GroupID
	for group, shard := range running {
		if !isActive(state, group) {
			shard.stop()
			former = append(former, group)
		}
	}
	for _, group := range former {
		err := a.endShard(group, running[group])
		delete(running, group)
		if isFinal(err) {
			return err
		}
		if err != nil {
			a.options.Logger.Error("the archive lacks the last entries of a group that is no longer a shard", "group", uint64(group), "error", err)
		}
	}
	return nil
}

// pruneShards deletes a deleted shard's objects once all of them are older than the retention period. It takes the cutoff
// from the catalog's archive, so that keeper.prune's protection against wrong clocks applies here too.
func (a *clusterArchiver) pruneShards(ctx context.Context, state *shards.State, rounds *shardRounds) error {
	l, err := rounds.list(ctx)
	if err != nil {
		return err
	}
	c, err := l.catalog(shards.Group, nil)
	if err != nil {
		return err
	}
	return l.eachExpiredShard(state, c, retentionOf(a.options, l.groups[0]), func(group raft.GroupID, shard *catalog, at cut) error {
		a.options.Logger.Info("deleting the objects of a former shard, which are older than the retention", "group", uint64(group),
			"objects", len(shard.all), "before", formatTime(at.time))
		return deleteAll(ctx, l.storeOf(group), shard)
	})
}

// eachExpiredShard calls use for each deleted shard that a retention does not need. c is the archive of the catalog of shards.
func (l *listing) eachExpiredShard(state *shards.State, c *catalog, retention time.Duration, use func(raft.GroupID, *catalog, cut) error) error {
	at, ok := c.findCut(time.Now(), retention)
	if !ok || len(c.fulls) == 0 {
		return nil
	}
	isNeeded := func(o object) bool { return !o.to.Before(at.time) || !o.to.Before(c.fulls[0].to) }
	for _, group := range l.additionalGroups() {
		if r := state.Record(group); group <= shards.Group || group > state.LastID || r != nil && r.Phase != shards.Deleted {
			continue
		}
		shard, err := l.catalog(group, nil)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(shard.all, isNeeded) {
			continue
		}
		if err := use(group, shard, at); err != nil {
			return err
		}
	}
	return nil
}

// deleteAll deletes the archive of one group.
func deleteAll(ctx context.Context, store Store, c *catalog) error {
	for _, o := range slices.Concat(c.fulls, c.segments) {
		if err := store.Delete(ctx, o.name()); err != nil {
			return err
		}
	}
	for _, index := range c.replaced {
		if err := store.Delete(ctx, noteName(noteReplaced, uint64(index))); err != nil {
			return err
		}
	}
	return nil
}
