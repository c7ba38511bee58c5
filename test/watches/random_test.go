package watches

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/watch"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// An oracle has the whole table of one group after each entry. It reads the table, and never a history.
type oracle struct {
	mu      sync.Mutex
	indexes []uint64 // ascending
	tables  []map[string]row
}

// record keeps the first table of each entry.
func (o *oracle) record(index uint64, read func() map[string]row) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if at, found := slices.BinarySearch(o.indexes, index); !found {
		o.indexes, o.tables = slices.Insert(o.indexes, at, index), slices.Insert(o.tables, at, read())
	}
}

// compare returns an error unless a span has had the given rows after each entry from first to last.
func (o *oracle) compare(of span, got map[string]row, first, last uint64) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	at, _ := slices.BinarySearch(o.indexes, first+1)
	for at--; at < len(o.indexes) && o.indexes[at] <= last; at++ {
		want := maps.Clone(o.tables[at])
		maps.DeleteFunc(want, func(key string, _ row) bool { return !of.has(key) })
		if !maps.Equal(want, got) {
			return fmt.Errorf("from entry %d to %d, the mirror has %v, but entry %d has left %v", first, last, got, o.indexes[at], want)
		}
	}
	return nil
}

// layer has what a server asks of a model.
type layer interface {
	statemachine.StateMachine
	statemachine.Typed
	statemachine.Versioned
	statemachine.Hasher
	statemachine.Inspector
	statemachine.Admitter
	statemachine.Scheduled
	statemachine.TopicMarker
	statemachine.Identified
	apply.Viewer
	apply.ResultLimiter
	apply.ProgressFollower
	rows.Holder
	io.Closer
}

// A recordedMachine feeds an oracle.
type recordedMachine struct {
	layer
	record func(index uint64)
}

func (m recordedMachine) Apply(e oarlock.Entry) []byte {
	defer m.record(e.Index)
	return m.layer.Apply(e)
}

func (m recordedMachine) Expire(index uint64, nanos int64) {
	m.layer.Expire(index, nanos)
	m.record(index)
}

func (m recordedMachine) FollowProgress(p watch.Progress) {
	m.layer.FollowProgress(p)
	m.record(p.Index)
}

// A mirror is fed only by a watch.
type mirror struct {
	name   string
	of     span
	oracle *oracle

	rows      map[string]row
	isListed  bool
	exactAt   uint64 // the rows were those of this entry, before any changes of the entry last
	last      oarlock.Change[string, row]
	exact     atomic.Uint64 // the Index of the latest exact batch
	exercised *coverage
}

// coverage counts what the mirrors have met.
type coverage struct{ resets, changes, fills, timers, splitEntries, changesInListings atomic.Int64 }

func (m *mirror) apply(batch oarlock.Changes[string, row]) error {
	if batch.Reset {
		m.rows, m.isListed, m.last = map[string]row{}, false, oarlock.Change[string, row]{}
		m.exercised.resets.Add(1)
	}
	for _, c := range batch.Rows {
		if err := m.check(c); err != nil {
			return fmt.Errorf("at the key %s of entry %d: %w", c.Key, c.Index, err)
		}
		m.rows[c.Key] = c.Row
		if c.Deleted {
			delete(m.rows, c.Key)
		}
	}
	if !batch.Exact {
		if m.isListed {
			m.exercised.splitEntries.Add(1)
		}
		return nil
	}
	first := batch.Index
	if m.isListed {
		first = m.exactAt
	}
	m.isListed, m.exactAt = true, batch.Index
	defer m.exact.Store(batch.Index)
	return m.oracle.compare(m.of, m.rows, first, batch.Index)
}

// check precedes a change. At the first change of an entry, it compares the rows with every moment since the previous one.
func (m *mirror) check(c oarlock.Change[string, row]) error {
	old, had := m.rows[c.Key]
	switch {
	case !m.of.has(c.Key) || c.TooLarge || c.Deleted && !had:
		return fmt.Errorf("a wrong change: %+v", c)
	case had != c.HasOld || old != c.Old:
		return fmt.Errorf("a gap or a repeat: the mirror has %v, but the old row is %v", old, c.Old)
	case c.Index == 0 && m.isListed:
		return errors.New("a listed row after the listing")
	case c.Index == 0:
		return nil
	case !c.Deleted && c.Row.Index != c.Index && c.Row.Extra != c.Old.Extra+1:
		return fmt.Errorf("neither that entry nor the fill has written %v", c.Row)
	case c.Index < m.last.Index || c.Index == m.last.Index && c.Key <= m.last.Key:
		return fmt.Errorf("it follows the key %s of entry %d", m.last.Key, m.last.Index)
	}
	m.count(c)
	beginsEntry, first := c.Index > m.last.Index, m.exactAt
	m.last, m.exactAt = c, c.Index
	if beginsEntry && m.isListed {
		return m.oracle.compare(m.of, m.rows, first, c.Index-1)
	}
	return nil
}

func (m *mirror) count(c oarlock.Change[string, row]) {
	m.exercised.changes.Add(1)
	switch {
	case !m.isListed:
		m.exercised.changesInListings.Add(1)
	case c.Row.Extra > c.Old.Extra:
		m.exercised.fills.Add(1)
	case c.Row.Text == "timer":
		m.exercised.timers.Add(1)
	}
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// A randomRun has four servers, with group 1 and two shards.
type randomRun struct {
	t *testing.T
	*servertest.Cluster
	first  *program[*firstState, firstRow]
	second *program[*secondState, row] // callers use it all the time

	isUpgraded atomic.Bool
	oracles    [3]oracle
	groups     []*client.Client
	shardHosts [5]atomic.Int64 // how many shards each server has created
	mirrors    []*mirror
	exercised  coverage
}

func startRun(t *testing.T, r *rand.Rand) *randomRun {
	v := &randomRun{t: t, first: firstRelease(), second: secondRelease()}
	disk, database, err := diskrows.Open("/rows", diskrows.Options{FS: vfs.NewMem(), Share: 1, MemtableBytes: 256 << 10})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, database.Close()) })
	storeOf := func(id raft.ServerID) rows.Store { return []rows.Store{rows.Memory{}, disk}[id%2] }
	v.Cluster = servertest.Start(t, servertest.Options{
		Seed: r.Uint64(), Servers: 4,
		Machine: func(id raft.ServerID) statemachine.StateMachine { return v.newMachine(&v.oracles[0], storeOf(id)) },
		Kinds: func(id raft.ServerID) map[string]statemachine.Kind {
			return map[string]statemachine.Kind{"watched": {New: func(info statemachine.GroupInfo) (statemachine.StateMachine, error) {
				v.shardHosts[id].Add(1)
				return v.newMachine(&v.oracles[1+info.Shard], storeOf(id)), nil
			}}}
		},
		Configure: func(id raft.ServerID, o *server.Options) {
			o.Group.SnapshotLogBytes, o.Group.SnapshotKeepBytes = 4096, 1 // A server that was cut off restores a snapshot.
			o.Group.Limits.ResultBytesMax = 4096                          // Listings and large entries need several batches.
			o.TableHistoryBytes = int(id) * 48 << 10
		},
	})
	set, err := v.Client().CreateShards(t.Context(), "watched", client.ShardOptions{Kind: "watched", Count: 2})
	require.NoError(t, err)
	v.groups = []*client.Client{v.Client().Group(raft.DefaultGroup), set.Shard(0), set.Shard(1)}
	return v
}

func (v *randomRun) newMachine(o *oracle, store rows.Store) statemachine.StateMachine {
	machine := v.first.model.New().(layer)
	if v.isUpgraded.Load() {
		machine = v.second.model.New().(layer)
	}
	machine.SetRowStore(store)
	read := func() map[string]row {
		table, err := v.second.dump.Ask(context.Background(), atMachine{machine}, true)
		assert.NoError(v.t, err)
		return table
	}
	return recordedMachine{machine, func(index uint64) { o.record(index, read) }}
}

func randomKeys(r *rand.Rand, count int) (keys []string) {
	for range count {
		keys = append(keys, fmt.Sprintf("%c/%02d", 'a'+r.IntN(3), r.IntN(20)))
	}
	return keys
}

func (v *randomRun) write(ctx context.Context, r *rand.Rand) {
	time.Sleep(time.Duration(r.IntN(120)) * time.Millisecond)
	e := edit{Put: randomKeys(r, pick(r, 0, 1, 1, 1, 2, 3, 3, 40)), Delete: randomKeys(r, r.IntN(3)), TextBytes: r.IntN(60), Fails: r.IntN(5) == 0}
	e.Clears = e.Fails && r.IntN(2) == 0 || r.IntN(300) == 0
	if r.IntN(4) == 0 {
		e.Timer = randomKeys(r, 1)[0]
	}
	_, _ = v.second.edit.Propose(ctx, pick(r, v.groups...), e) // The oracle knows what has become of it.
}

// follow ends its loop now and then, and continues from the position on any server.
func (v *randomRun) follow(ctx context.Context, r *rand.Rand, m *mirror, sources func() asker, pause time.Duration) {
	for options := (oarlock.WatchOptions{Old: true}); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		from := sources()
		for batch, err := range v.second.watch.Follow(ctx, from, m.of, options) {
			if _, makesOneAttempt := from.(atServer); err != nil {
				assert.True(v.t, makesOneAttempt || ctx.Err() != nil, "%s: %v", m.name, err)
				break
			}
			if !assert.NoError(v.t, m.apply(batch), m.name) {
				return
			}
			options.After = batch.Position
			time.Sleep(time.Duration(r.Int64N(int64(pause))))
			if r.IntN(30) == 0 {
				break
			}
		}
	}
}

func (v *randomRun) startMirrors(ctx context.Context, r *rand.Rand, running *sync.WaitGroup) {
	anyServer, err := v.NewClient(client.Options{ReadFrom: client.ReadAny, Seed: r.Uint64()})
	require.NoError(v.t, err)
	anyShard, err := anyServer.Shards(ctx, "watched")
	require.NoError(v.t, err)
	for group, leader := range v.groups {
		for i, of := range []span{{}, {}, {Prefix: "a/"}, {From: "b/05", To: "b/15"}, {Prefix: "c/07"}} {
			m, own := &mirror{name: fmt.Sprint(group, of), of: of, oracle: &v.oracles[group], exercised: &v.exercised}, rand.New(rand.NewPCG(r.Uint64(), 0))
			sources := func() asker {
				if group > 0 {
					return pick(own, leader, anyShard.Shard(group-1))
				}
				return pick[asker](own, leader, anyServer, atServer{v.Server(pick(own, v.IDs()...))})
			}
			pause := []time.Duration{time.Millisecond, time.Second, 50 * time.Millisecond, time.Millisecond, 8 * time.Second}[i]
			v.mirrors = append(v.mirrors, m)
			running.Go(func() { v.follow(ctx, own, m, sources, pause) })
		}
	}
}

func (v *randomRun) kill(id raft.ServerID, r *rand.Rand) {
	require.NoError(v.t, v.Crash(id))
	time.Sleep(time.Duration(r.IntN(1500)) * time.Millisecond)
	require.NoError(v.t, v.Start(id))
}

func (v *randomRun) moveShards(ctx context.Context) {
	id := raft.ServerID(4)
	for v.shardHosts[id].Load() == 0 {
		id--
	}
	require.NoError(v.t, v.Client().Drain(ctx, id, client.DrainOptions{}))
	require.NoError(v.t, v.Client().CancelDrain(ctx, id))
}

func (v *randomRun) upgrade(ctx context.Context, r *rand.Rand) {
	v.isUpgraded.Store(true)
	for _, id := range v.IDs() {
		v.kill(id, r)
		time.Sleep(time.Second)
	}
	require.Eventually(v.t, func() bool {
		status, err := v.Client().Upgrade(ctx, client.UpgradeShow)
		return err == nil && status.Version == 2
	}, time.Minute, 100*time.Millisecond)
}

// disturb makes each kind of disturbance, in random order.
func (v *randomRun) disturb(ctx context.Context, r *rand.Rand) {
	rolledBack := pick(r, v.groups...)
	var saved bytes.Buffer
	_, err := rolledBack.Backup(ctx, &saved, client.BackupOptions{})
	require.NoError(v.t, err)
	leader := func() raft.ServerID {
		id, err := v.Leader(ctx)
		require.NoError(v.t, err)
		return id
	}
	isolate := func(id raft.ServerID) {
		v.Isolate(id)
		time.Sleep(7 * time.Second)
		v.Heal()
	}
	steps := []func(){
		func() { v.kill(leader(), r) },
		func() { v.kill(pick(r, v.IDs()...), r) },
		func() { isolate(leader()) },
		func() { isolate(pick(r, v.IDs()...)) },
		func() { v.moveShards(ctx) },
		func() { v.upgrade(ctx, r) },
		func() {
			file, err := backup.NewReader(bytes.NewReader(saved.Bytes()))
			require.NoError(v.t, err)
			_, err = rolledBack.Rollback(ctx, file.Info(), file, client.RollbackOptions{})
			require.NoError(v.t, err)
		},
	}
	for _, i := range r.Perm(len(steps)) {
		steps[i]()
		time.Sleep(2 * time.Second)
	}
}

func runRandomly(t *testing.T, r *rand.Rand) {
	v := startRun(t, r)
	var running, writers sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	writing, stopWriting := context.WithCancel(ctx)
	defer writers.Wait()
	defer stopWriting()
	for range 2 {
		own := rand.New(rand.NewPCG(r.Uint64(), 0))
		writers.Go(func() {
			for writing.Err() == nil {
				v.write(writing, own)
			}
		})
	}
	time.Sleep(2 * time.Second)
	v.startMirrors(ctx, r, &running)
	v.disturb(ctx, r)
	stopWriting()
	writers.Wait()

	for i, group := range v.groups {
		last, err := v.second.edit.Propose(ctx, group, edit{})
		require.NoError(t, err)
		lags := func(m *mirror) bool { return m.oracle == &v.oracles[i] && m.exact.Load() < last }
		require.Eventually(t, func() bool { return !slices.ContainsFunc(v.mirrors, lags) }, 5*time.Minute, time.Second, "all mirrors catch up")
	}
	c := &v.exercised
	t.Logf("%d resets, %d changes: %d by fills, %d by timers, %d during listings; %d batches inside an entry",
		c.resets.Load(), c.changes.Load(), c.fills.Load(), c.timers.Load(), c.changesInListings.Load(), c.splitEntries.Load())
	require.NotContains(t, []int64{c.fills.Load(), c.timers.Load(), c.changesInListings.Load(), c.splitEntries.Load()}, int64(0))
}

func TestRandomMirrorsEqualTheirRangesAfterEveryEntry(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	for run := range uint64(2) {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) { runRandomly(t, rand.New(rand.NewPCG(seed, run))) })
		})
	}
}
