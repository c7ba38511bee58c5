package archive

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	shards "github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

var shardSeeds = flag.Uint64("shard-seeds", 1, "the number of random histories of a cluster with shards")

// shardValues has the value of each shard, by the set's name and the shard's number.
type shardValues map[string]string

// shardChange is one step of a history. It took effect between began and ended.
type shardChange struct {
	began, ended time.Time
	values       shardValues
	reshaped     bool // a set was created or deleted
}

type shardHistory struct {
	t       *testing.T
	random  *rand.Rand
	cluster *servertest.Cluster
	store   *memoryStore
	sets    map[string]*client.Shards
	changes []shardChange
	faulty  bool // archivers may report problems
}

func newShardHistory(t *testing.T, seed uint64, servers int) *shardHistory {
	kind := statemachine.Kind{New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return kv.New(), nil }}
	return &shardHistory{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), store: newMemoryStore(seed), sets: map[string]*client.Shards{},
		changes: []shardChange{{values: shardValues{}}},
		cluster: servertest.Start(t, servertest.Options{
			Seed: seed, Servers: servers, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
			Kinds: func(raft.ServerID) map[string]statemachine.Kind { return map[string]statemachine.Kind{"kv": kind} },
		}),
	}
}

// archive starts an archiver, which must not report a problem unless h.faulty is set.
func (h *shardHistory) archive(o Options) (stop func()) {
	if !h.faulty {
		o.Problem = func(problem error) { assert.NoError(h.t, problem) }
	}
	ctx, cancel := context.WithCancel(h.t.Context())
	done := make(chan error, 1)
	go func() { done <- Run(ctx, h.cluster.Client(), h.store, o) }()
	return func() {
		cancel()
		require.NoError(h.t, <-done)
	}
}

func (h *shardHistory) change(reshaped bool, do func(shardValues)) {
	c := shardChange{began: time.Now(), values: maps.Clone(h.changes[len(h.changes)-1].values), reshaped: reshaped}
	do(c.values)
	c.ended = time.Now()
	h.changes = append(h.changes, c)
}

func (h *shardHistory) create(name string) {
	h.change(true, func(values shardValues) {
		set, err := h.cluster.Client().CreateShards(h.t.Context(), name, client.ShardOptions{Kind: "kv", Count: 2})
		require.NoError(h.t, err)
		h.sets[name], values[name+"0"], values[name+"1"] = set, "", ""
	})
}

func (h *shardHistory) delete(name string) {
	h.change(true, func(values shardValues) {
		require.NoError(h.t, h.cluster.Client().DeleteShards(h.t.Context(), name))
		delete(h.sets, name)
		maps.DeleteFunc(values, func(shard, _ string) bool { return shard[:len(shard)-1] == name })
	})
}

func (h *shardHistory) put(name string, n int) {
	h.change(false, func(values shardValues) {
		value := fmt.Sprint(len(h.changes))
		_, err := h.sets[name].Shard(n).Propose(h.t.Context(), kv.Put([]byte("key"), []byte(value)))
		require.NoError(h.t, err)
		values[fmt.Sprint(name, n)] = value
	})
}

// writeEverywhere writes to each shard, once it has had time for its first full backup.
func (h *shardHistory) writeEverywhere() {
	time.Sleep((catalogIntervals + 3) * DefaultInterval)
	for _, name := range slices.Sorted(maps.Keys(h.sets)) {
		h.put(name, 0)
		h.put(name, 1)
	}
}

// write writes to random shards, with random pauses.
func (h *shardHistory) write(count int) {
	for range count {
		h.put(slices.Sorted(maps.Keys(h.sets))[h.random.IntN(len(h.sets))], h.random.IntN(2))
		time.Sleep(time.Duration(h.random.IntN(1500)) * time.Millisecond)
	}
}

// move gives some replicas of each shard of a set to new servers, one after the other, and writes meanwhile.
func (h *shardHistory) move(name string, replicas int) {
	ctx, c, paused := h.t.Context(), h.cluster.Client(), true
	require.NoError(h.t, shards.Do(ctx, c.Group(shards.Group), shards.Command{Pause: &paused}))
	for range replicas {
		added, err := h.cluster.Add()
		require.NoError(h.t, err)
		require.NoError(h.t, h.cluster.Start(added.ID))
		change := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddLearner, Member: added}}}
		_, err = c.Group(raft.DefaultGroup).ChangeMembership(ctx, change)
		require.NoError(h.t, err)
		require.NoError(h.t, h.cluster.Settle(ctx))
		state, err := shards.Load(ctx, c.Group(shards.Group))
		require.NoError(h.t, err)
		for _, group := range state.Set(name).Groups {
			move := shards.Move{Group: group, From: state.Record(group).Wanted[0], To: added.ID}
			require.NoError(h.t, shards.Do(ctx, c.Group(shards.Group), shards.Command{Move: &move}))
		}
		h.write(3)
	}
}

// restore executes the shards of an export. It leaves out those that are missing.
func (h *shardHistory) restore(at Point) (shardValues, backup.Info, error) {
	var file bytes.Buffer
	if info, err := Export(h.t.Context(), h.store, at, &file); err != nil {
		return nil, info, err
	}
	parts, err := backup.OpenParts(bytes.NewReader(file.Bytes()), int64(file.Len()))
	require.NoError(h.t, err)
	values := shardValues{}
	for _, set := range parts.Info.Shards {
		for n, group := range set.Groups {
			if part, info := parts.Open(group); part != nil {
				values[fmt.Sprint(set.Name, n)] = h.valueIn(part, info)
			}
		}
	}
	require.Len(h.t, parts.Info.Parts, 2+len(values), "the other parts are the default group and the catalog")
	return values, parts.Info, nil
}

// valueIn executes the backup of one group, and returns its value.
func (h *shardHistory) valueIn(part io.ReaderAt, info backup.Info) string {
	machine := kv.New()
	_, err := server.Replay(part, info.Last, machine, io.Discard)
	require.NoError(h.t, err)
	result, err := machine.Query(kv.Get([]byte("key")))
	require.NoError(h.t, err)
	value, _, err := kv.DecodeGet(result)
	require.NoError(h.t, err)
	return string(value)
}

// checkAt compares the state at a time with the history. Only a time near the creation or deletion of a set may fail.
func (h *shardHistory) checkAt(at time.Time) {
	const noticed = (catalogIntervals + 3) * DefaultInterval
	var possible []shardValues
	mayFail := false
	for i, c := range h.changes {
		mayFail = mayFail || c.reshaped && at.After(c.began.Add(-2*DefaultInterval)) && at.Before(c.ended.Add(noticed))
		if !c.began.After(at) && (i == len(h.changes)-1 || !h.changes[i+1].ended.Before(at.Add(-backup.Accuracy))) {
			possible = append(possible, c.values)
		}
	}
	values, info, err := h.restore(Point{Time: at})
	if err != nil && mayFail {
		require.ErrorIs(h.t, err, backup.ErrMissing)
		values, info, err = h.restore(Point{Time: at, Partial: true})
		require.NotEmpty(h.t, info.Missing)
	}
	require.NoError(h.t, err, "at %v", at)
	all := maps.Clone(values)
	for _, v := range possible {
		maps.Copy(all, v)
	}
	for shard := range all {
		got, restored := values[shard]
		matches := func(v shardValues) bool { want, exists := v[shard]; return exists == restored && want == got }
		require.True(h.t, !restored && len(info.Missing) > 0 || slices.ContainsFunc(possible, matches),
			"at %v, shard %s of %v is in none of %v", at, shard, values, possible)
	}
}

func TestShardsAreRestoredAtAnyTimeOfARandomHistory(t *testing.T) {
	slowtest.Mark(t)
	for seed := uint64(1); seed <= *shardSeeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				h, o := newShardHistory(t, seed, 3), Options{FullInterval: 20 * time.Second}
				h.create("moved")
				h.create("users")
				stop := h.archive(o)
				time.Sleep(5 * time.Second)
				began := time.Now()
				steps := []func(){
					func() { h.move("moved", 3) }, // to servers that the archiver has not known
					func() { h.move("users", 1) },
					func() { h.delete("users"); h.write(h.random.IntN(8)); h.create("users") },
					func() { h.create("orders") },
					func() { // A set that came or went before the next archiver has taken over would lack these times.
						next := h.archive(o)
						h.write(3)
						stop()
						stop = next
						h.write(3)
						time.Sleep(3 * watchIntervals * DefaultInterval)
					},
				}
				for _, i := range h.random.Perm(len(steps)) {
					h.write(4)
					steps[i]()
					h.write(8)
				}
				h.writeEverywhere()
				ended := time.Now()
				h.checkAt(ended) // No group has an object for this time yet.
				time.Sleep((problemIntervals + 5) * DefaultInterval)
				stop()

				info, err := Check(t.Context(), h.store)
				require.NoError(t, err)
				require.Empty(t, info.Warning)
				newest, _, err := h.restore(Point{Warn: func(message string) { t.Error(message) }})
				require.NoError(t, err)
				require.Equal(t, h.changes[len(h.changes)-1].values, newest)
				for range 40 {
					h.checkAt(began.Add(time.Duration(h.random.Int64N(int64(ended.Sub(began))))))
				}
				h.checkLostEnds()
			})
		})
	}
}

func TestDeletedShardsExpireAndALostShardFailsTheRestore(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		ctx, h := t.Context(), newShardHistory(t, 1, 3)
		stop := h.archive(Options{Retention: 40 * time.Second, FullInterval: 8 * time.Second})
		h.create("doomed")
		h.create("users")
		time.Sleep((watchIntervals + 5) * DefaultInterval)
		h.write(4)
		before := time.Now()
		time.Sleep(3 * time.Second)
		doomed := []raft.GroupID{h.sets["doomed"].Shard(0).ChosenGroup(), h.sets["doomed"].Shard(1).ChosenGroup()}
		h.delete("doomed")
		time.Sleep(shardIdleIntervals * DefaultInterval)
		for retention, want := range map[time.Duration][]raft.GroupID{time.Minute: nil, time.Second: doomed} {
			e, err := DryRun(ctx, h.cluster.Client(), h.store, Options{Retention: retention})
			require.NoError(t, err)
			require.Equal(t, want, e.DeletedShards)
		}
		h.checkAt(before)
		time.Sleep(35 * time.Second)
		stop()
		l, err := listAll(ctx, h.store)
		require.NoError(t, err)
		lost := h.sets["users"].Shard(1).ChosenGroup()
		require.Equal(t, []raft.GroupID{shards.Group, h.sets["users"].Shard(0).ChosenGroup(), lost}, l.additionalGroups())

		listed, err := h.store.List(ctx, groupPrefix(lost))
		require.NoError(t, err)
		for _, o := range listed {
			h.store.cold[o.Name] = true
		}
		_, _, err = h.restore(Point{Partial: true})
		require.ErrorIs(t, err, errInjected, "a shard that is only unavailable must not be left out")
		for _, o := range listed {
			require.NoError(t, h.store.Delete(ctx, o.Name))
		}
		_, err = Check(ctx, h.store)
		require.ErrorIs(t, err, ErrEmpty)
		_, _, err = h.restore(Point{})
		require.ErrorIs(t, err, backup.ErrMissing)
		require.ErrorContains(t, err, `shard 1 of "users"`)
		require.ErrorContains(t, err, "has no objects of group")
		values, info, err := h.restore(Point{Partial: true})
		require.NoError(t, err)
		require.Len(t, values, 1)
		require.Equal(t, lost, info.Missing[0].Group)
	})
}

func TestShardsAreArchivedAcrossARecovery(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		ctx, h := t.Context(), newShardHistory(t, 1, 5)
		h.create("users")
		require.NoError(t, h.cluster.Settle(ctx))
		stop, c := h.archive(Options{}), h.cluster.Client()
		time.Sleep(5 * time.Second)
		h.write(4)
		before := time.Now()
		time.Sleep(3 * time.Second)
		state, err := shards.Load(ctx, c.Group(shards.Group))
		require.NoError(t, err)
		old, other := state.Groups[0], state.Groups[1]
		lost := slices.DeleteFunc(slices.Clone(old.Wanted), func(id raft.ServerID) bool { return slices.Contains(other.Wanted, id) })
		require.Len(t, lost, 2, "the other shard must keep its majority")
		for _, id := range lost {
			require.NoError(t, h.cluster.Crash(id))
		}
		time.Sleep(10 * time.Second)
		during := time.Now()
		_, err = c.RecoverShard(ctx, old.ID, client.RecoverOptions{})
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		h.write(4)
		after := time.Now()
		time.Sleep((problemIntervals + 5) * DefaultInterval)
		stop()

		h.checkAt(before)
		h.checkAt(after)
		_, _, err = h.restore(Point{Time: during})
		require.ErrorIs(t, err, backup.ErrMissing)
		_, err = Check(ctx, h.store)
		require.NoError(t, err)
	})
}

func TestRestoreWaitsForIdleShardsOnlyWhileAnObjectIsDue(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := newShardHistory(t, 1, 1)
		h.create("users")
		stop := h.archive(Options{})
		time.Sleep(20 * time.Second)
		values, _, err := h.restore(Point{Time: time.Now().Add(-10 * time.Second), Partial: true})
		require.NoError(t, err)
		require.Len(t, values, 2)

		time.Sleep(20 * time.Second)
		live, dead := h.store, newMemoryStore(1) // Unlike a killed archiver, one that stops stores what it has read.
		live.with(func() { dead.objects = maps.Clone(live.objects) })
		stop()
		h.store = dead
		at := Point{Time: time.Now().Add(-10 * time.Second)}
		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for _, ctx := range []context.Context{brief, t.Context()} {
			_, err = Export(ctx, dead, at, io.Discard)
			require.ErrorIs(t, err, backup.ErrMissing)
		}
		asked := time.Now()
		_, err = Export(t.Context(), dead, Point{Time: asked}, io.Discard)
		require.ErrorIs(t, err, ErrUnreachable)
		require.Equal(t, asked, time.Now(), "no object is due any more, so no virtual time passes")
	})
}

func TestObjectFromAClockThatWasAheadDoesNotProlongTheWait(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := newShardHistory(t, 1, 1)
		h.create("users")
		stop := h.archive(Options{})
		time.Sleep(20 * time.Second)
		stop()
		full := h.store.named(kindFull)[0]
		ahead := full
		ahead.from, ahead.to = full.from.Add(time.Hour), full.to.Add(time.Hour)
		h.store.with(func() { h.store.objects[ahead.name()] = h.store.objects[full.name()] })

		time.Sleep(5 * time.Second)
		asked := time.Now()
		_, err := Export(t.Context(), h.store, Point{Time: asked}, io.Discard)
		require.ErrorIs(t, err, ErrUnreachable)
		require.WithinRange(t, time.Now(), asked.Add(relistPause), asked.Add(35*time.Second), "in virtual time")
	})
}

// The time of a state is rounded up. So if a shard is read just after its first entries, that first object shows no time yet.
func TestRestoreWaitsForTheFirstTimeOfANewShard(t *testing.T) {
	slowtest.Mark(t)
	for seed := uint64(1); seed <= 8; seed++ {
		bubble.Test(t, func(t *testing.T) {
			h := newShardHistory(t, seed, 1)
			h.create("users")
			interval := time.Duration(10+h.random.IntN(10)) * time.Millisecond
			defer h.archive(Options{Interval: interval})()
			time.Sleep(shardIdleIntervals * interval / 2)
			at := Point{Time: time.Now().Add(-interval), Group: h.sets["users"].Shard(h.random.IntN(2)).ChosenGroup()}
			info, err := Export(t.Context(), h.store, at, io.Discard)
			require.NoError(t, err, "seed %d", seed)
			require.Equal(t, at.Group, info.Snapshot.Group)
		})
	}
}

// An archiver needs some seconds to notice the first set. A wait could end before that, with a backup that has no shards.
func TestRestoreOfAnArchiveWithoutShardsDoesNotWait(t *testing.T) {
	for _, hasSecondGroup := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			h := newShardHistory(t, 1, 1)
			if hasSecondGroup {
				h.openSecondGroup()
			}
			defer h.archive(Options{})()
			time.Sleep((2*watchIntervals + 1) * DefaultInterval)
			h.create("users")
			h.put("users", 0)
			asked := time.Now()
			_, err := Export(t.Context(), h.store, Point{Time: asked}, io.Discard)
			require.ErrorIs(t, err, ErrUnreachable)
			require.Equal(t, asked, time.Now(), "no virtual time passes")
		})
	}
}

func TestRestoreHasAGroupThatTheArchiverNoticesDuringTheWait(t *testing.T) {
	slowtest.Mark(t)
	noticed := 0
	for seed := uint64(1); seed <= 12; seed++ {
		bubble.Test(t, func(t *testing.T) {
			h := newShardHistory(t, seed, 1)
			h.create("users")
			defer h.archive(Options{})()
			time.Sleep(40*time.Second + time.Duration(h.random.Int64N(int64(shardIdleIntervals*DefaultInterval))))
			h.openSecondGroup()
			_, err := h.cluster.Client().Group(2).Propose(t.Context(), kv.Put([]byte("key"), []byte("written")))
			require.NoError(t, err)
			time.Sleep(time.Second)
			isArchived := func() bool {
				l, err := listAll(t.Context(), h.store)
				require.NoError(t, err)
				return slices.Contains(l.additionalGroups(), 2)
			}
			before := isArchived()
			var file bytes.Buffer
			_, err = Export(t.Context(), h.store, Point{Time: time.Now()}, &file)
			require.NoError(t, err, "seed %d", seed)
			parts, err := backup.OpenParts(bytes.NewReader(file.Bytes()), int64(file.Len()))
			require.NoError(t, err)
			part, info := parts.Open(2)
			require.Equal(t, isArchived(), part != nil, "seed %d", seed)
			if part == nil {
				return
			}
			require.Equal(t, "written", h.valueIn(part, info), "seed %d", seed)
			if !before {
				noticed++
			}
		})
	}
	require.Positive(t, noticed)
}

func (h *shardHistory) openSecondGroup() {
	founders := []raft.Member{{ID: 1, Address: h.cluster.Addresses()[0]}}
	require.NoError(h.t, h.cluster.Server(1).OpenGroup(server.GroupOptions{ID: 2, StateMachine: kv.New(), Founders: founders}))
}

func TestArchiverIsNotBlamedForAShardThatAwaitsItsData(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h, create := newShardHistory(t, 1, 1), shards.Create{Name: "orders", Kind: "kv", Count: 1, Replicas: 3, Missing: true}
		h.create("users")
		require.NoError(t, shards.Do(t.Context(), h.cluster.Client().Group(shards.Group), shards.Command{Create: &create}))
		stop := h.archive(Options{})
		time.Sleep(10 * time.Second)
		stop()
		_, err := Check(t.Context(), h.store)
		require.ErrorContains(t, err, `fill the set "orders"`)
		_, _, err = h.restore(Point{})
		require.ErrorContains(t, err, `fill the set "orders"`)
	})
}

func TestListingsDoNotGrowWithTheShards(t *testing.T) {
	slowtest.Mark(t)
	count := func(sets int) (upkeep, reading int) {
		bubble.Test(t, func(t *testing.T) {
			h := newShardHistory(t, 1, 3)
			for i := range sets {
				h.create(fmt.Sprint("set", i))
			}
			stop := h.archive(Options{FullInterval: 40 * time.Second})
			time.Sleep(5 * time.Second)
			h.store.with(func() { h.store.lists = 0 })
			time.Sleep(20 * time.Second)
			stop()
			upkeep, h.store.lists = h.store.lists, 0
			_, _, err := h.restore(Point{})
			require.NoError(t, err)
			_, err = Check(t.Context(), h.store)
			require.NoError(t, err)
			reading = h.store.lists
		})
		return upkeep, reading
	}
	upkeep, reading := count(1)
	moreUpkeep, moreReading := count(3)
	require.Equal(t, []int{upkeep, reading}, []int{moreUpkeep, moreReading})
}

func TestLostTailsOfAShardAreBypassedWithinThreeMinutes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := newShardHistory(t, 1, 1)
		h.create("users")
		h.faulty = true
		defer h.archive(Options{})()
		time.Sleep(5 * time.Second)
		h.write(8)
		h.loseTails(h.sets["users"].Shard(1).ChosenGroup(), 1)
		h.write(8)
		_, err := Check(t.Context(), h.store)
		require.ErrorIs(t, err, ErrUnreachable)
		time.Sleep(3 * time.Minute)
		values, _, err := h.restore(Point{})
		require.NoError(t, err)
		require.Equal(t, h.changes[len(h.changes)-1].values, values)
	})
}

// loseTails deletes the tails of a group, except for the first few.
func (h *shardHistory) loseTails(group raft.GroupID, kept uint64) {
	h.store.with(func() {
		maps.DeleteFunc(h.store.objects, func(name string, _ []byte) bool {
			_, name = splitName(name)
			o, _ := parseName(Object{Name: name})
			return o.group == group && o.kind == kindTail && o.number > kept
		})
	})
}
