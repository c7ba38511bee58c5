package archive

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

var (
	runs     = flag.Uint64("archive.runs", 6, "number of random runs")
	fromSeed = flag.Uint64("archive.from", 1, "seed of the first random run")
)

// The oracle is the fake cluster's log. Whatever fails, an export is an error or exactly the requested state, the
// retention loses no state that it covers, and the archive recovers once the faults end.
func TestEveryReachableStateIsRestoredUnderRandomFaults(t *testing.T) {
	slowtest.Mark(t)
	for seed := *fromSeed; seed < *fromSeed+*runs; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) { newWorld(t, seed).run() })
		})
	}
}

type world struct {
	t         *testing.T
	random    *rand.Rand
	cluster   *fakeCluster
	store     *memoryStore
	options   Options
	processes [2]*process

	damages, compacts bool // the kinds of faults of this run
	broken            map[string]bool
	parsed            map[string]object
	promised          []bool // by index: the state could be restored at some time
	lost              error  // the first promise that a deletion broke
}

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), cluster: newFakeCluster(), store: newMemoryStore(seed),
		options: Options{Retention: 100 * time.Second, FullInterval: 50 * time.Second, Interval: time.Second},
		damages: seed%3 == 0, compacts: seed%2 == 0, broken: map[string]bool{}, parsed: map[string]object{},
	}
	// The archiver's clock is right, a year ahead, or a little behind.
	w.cluster.offset = []time.Duration{0, -365 * 24 * time.Hour, 20 * time.Second}[w.random.IntN(3)]
	w.cluster.times[0] = w.cluster.now()
	w.store.latency = []time.Duration{0, 50 * time.Millisecond, 300 * time.Millisecond}[w.random.IntN(3)]
	if !w.damages {
		w.store.deleted = w.checkPromises
	}
	return w
}

func (w *world) duration(most time.Duration) time.Duration {
	return time.Duration(w.random.Int64N(int64(most)))
}

func (w *world) run() {
	var writer sync.WaitGroup
	stopWriting := make(chan struct{})
	random := rand.New(rand.NewPCG(w.random.Uint64(), 0))
	writer.Go(func() { w.write(random, stopWriting) })
	defer func() {
		close(stopWriting)
		for i := range w.processes {
			w.crash(i)
		}
		writer.Wait()
	}()
	w.restart(0)
	for range 30 {
		w.injectFault()
		time.Sleep(w.duration(20 * time.Second))
		w.restoreWhileRunning()
	}
	w.requireRecovery()
	w.restoreEverything()
	w.checkDryRun()
}

// write appends entries in bursts, with idle periods in between.
func (w *world) write(random *rand.Rand, stop chan struct{}) {
	for n := 0; ; n++ {
		w.cluster.append(raft.KindCommand, slices.Repeat([]string{fmt.Sprint(n)}, 1+random.IntN(3))...)
		pause := time.Duration(random.Int64N(int64(900 * time.Millisecond)))
		if random.IntN(60) == 0 {
			pause *= 100
		}
		select {
		case <-time.After(pause):
		case <-stop:
			return
		}
	}
}

func (w *world) crash(i int) {
	if p := w.processes[i]; p != nil {
		p.with(func() { p.crashed = true })
		if err := p.stop(); isFinal(err) {
			w.t.Errorf("the archiver gave up: %v", err)
		}
	}
	w.processes[i] = nil
}

func (w *world) restart(i int) {
	w.crash(i)
	w.processes[i] = startProcess(w.t, w.cluster, w.store, w.options, w.random.Uint64())
}

func (w *world) injectFault() {
	c, i := w.cluster, w.random.IntN(2)
	p := w.processes[i]
	switch kind := w.random.IntN(14); {
	case kind < 3 || p == nil && kind < 7:
		w.restart(i)
	case kind == 3:
		w.crash(i)
	case kind == 4:
		p.with(func() { p.stepsMax = 1 + w.random.IntN(60) })
	case kind == 5:
		p.with(func() { p.failures = []float64{0.02, 0.3, 1}[w.random.IntN(3)] })
	case kind == 6:
		p.with(func() { p.full = true })
	case kind == 7:
		c.with(func() { c.down = true })
		time.Sleep(w.duration(40 * time.Second))
		c.with(func() { c.down = false })
	case kind == 8:
		c.with(func() { c.cutBackups, c.backupTime = w.random.IntN(3), w.duration(15*time.Second) })
	case kind == 9:
		c.with(func() { c.version += "+" })
	case kind < 12 && w.compacts:
		c.compact()
	case kind >= 12 && w.damages:
		w.damage()
	}
}

func (w *world) damage() {
	all := w.store.named([]string{kindFull, kindLog, kindTail}[w.random.IntN(3)])
	if len(all) == 0 {
		return
	}
	o := all[w.random.IntN(len(all))]
	w.broken[o.name()] = true
	switch w.random.IntN(3) {
	case 0:
		w.store.flip(o, w.random.Float64())
	case 1:
		w.store.with(func() {
			if contents := w.store.objects[o.name()]; len(contents) > 0 {
				w.store.objects[o.name()] = contents[:w.random.IntN(len(contents))]
			}
		})
	default:
		w.store.with(func() { delete(w.store.objects, o.name()) })
	}
}

// reachable says, by index, which states the intact objects lead to. It shares no logic with the catalog. The caller
// holds the store's lock.
func (w *world) reachable() []bool {
	size := w.cluster.end() + 1
	states, entries := make([]bool, size), make([]bool, size)
	for name := range w.store.objects {
		o, ok := w.parsed[name]
		if !ok {
			o, _ = parseName(Object{Name: name})
			w.parsed[name] = o
		}
		if w.broken[name] || isNote(name) {
			continue
		}
		states[o.last] = states[o.last] || o.kind == kindFull
		for index := o.after + 1; index <= o.last; index++ {
			entries[index] = true
		}
	}
	for index := 1; index < len(states); index++ {
		states[index] = states[index] || states[index-1] && entries[index]
	}
	return states
}

// isRetained reports whether the cluster was in a state at some time within the retention. The caller holds its lock.
func (w *world) isRetained(index int) bool {
	c := w.cluster
	return index == len(c.times) || c.now().Sub(c.times[index]) < w.options.Retention
}

// checkPromises runs after every deletion, and therefore at every point at which a crash could matter.
func (w *world) checkPromises() {
	now := w.reachable()
	w.promised = append(w.promised, make([]bool, len(now)-len(w.promised))...)
	w.cluster.with(func() {
		for index, ok := range now {
			// The archive cannot know how long the last state before a gap lasted. It knows only when that state began.
			known := index
			if w.compacts && index+1 < len(now) && !w.promised[index+1] {
				known--
			}
			if w.promised[index] && !ok && w.isRetained(known) && w.lost == nil {
				w.lost = fmt.Errorf("a deletion at %v has lost the state after entry %d", w.cluster.now(), index)
			}
			w.promised[index] = w.promised[index] || ok
		}
	})
	if slices.Contains(w.promised, true) && !slices.Contains(now, true) {
		w.lost = errors.New("the last full backup was deleted")
	}
}

func (w *world) restoreWhileRunning() {
	t, c := w.t, w.cluster
	var recorded backup.Info
	c.with(func() { recorded = c.recorded })
	var states []bool
	w.store.with(func() {
		states = w.reachable()
		if !w.damages {
			w.checkPromises()
			require.NoError(t, w.lost)
		}
	})
	retained := func(index raft.Index) (ok bool) {
		c.with(func() { ok = w.isRetained(int(index)) })
		return ok
	}
	if !w.damages && recorded.Last != 0 && retained(recorded.Last) {
		require.True(t, states[recorded.Last], "entry %d was reported as backed up", recorded.Last)
	}
	index := raft.Index(max(len(states)-1-w.random.IntN(200), 1))
	if _, err := c.restore(t, w.store, Point{Index: index}); err != nil && states[index] && retained(index) {
		t.Fatalf("entry %d is in the archive: %v", index, err)
	}
	if _, err := c.restore(t, w.store, Point{Time: c.now().Add(-w.duration(w.options.Retention))}); err != nil {
		require.True(t, errors.Is(err, ErrUnreachable) || errors.Is(err, ErrEmpty), "%v", err)
	}
}

// requireRecovery ends all faults. The archive must then reach the present, and must not keep old objects.
func (w *world) requireRecovery() {
	t, c := w.t, w.cluster
	c.with(func() { c.cutBackups, c.backupTime = 0, 0 })
	w.store.with(func() { w.store.latency = min(w.store.latency, 20*time.Millisecond) })
	w.restart(0)
	w.restart(1)
	time.Sleep(w.options.FullInterval + 40*time.Second)
	for i, p := range w.processes {
		require.NoError(t, p.currentProblem())
		require.NoError(t, p.stop())
		w.processes[i] = nil
	}
	c.with(func() { require.Less(t, c.now().Sub(c.recorded.Taken), 30*time.Second) })
	w.store.with(func() { require.NoError(t, w.lost) })
	info, err := c.restore(t, w.store, Point{})
	require.NoError(t, err)
	require.Less(t, c.now().Sub(info.Taken), 10*time.Second)
	tails := w.store.named(kindTail)
	require.Less(t, len(tails), 2*mergeTailsMin+len(w.broken))
}

// restoreEverything compares the stopped archive with the oracle.
func (w *world) restoreEverything() {
	t, c := w.t, w.cluster
	var states []bool
	w.store.with(func() { w.store.latency, states = 0, w.reachable() })
	info, err := Check(t.Context(), w.store)
	if err != nil {
		require.True(t, w.damages, "%v", err)
		require.ErrorIs(t, err, backup.ErrDamaged)
	}
	for index, ok := range states {
		listed := slices.ContainsFunc(info.Ranges, func(r Range) bool { return span{r.First, r.Last}.contains(raft.Index(index)) })
		// A flipped bit can be harmless, and an object can have been written again.
		require.True(t, listed == ok || w.damages && listed, "entry %d: the ranges are %v", index, info.Ranges)
	}
	for _, r := range info.Ranges {
		points := []Point{{Index: r.First}, {Index: r.Last}, {Index: r.First + raft.Index(w.random.Uint64N(uint64(r.Last-r.First)+1))}}
		if r.To.After(r.From) {
			points = append(points, Point{Time: r.From}, Point{Time: r.To})
			for range 4 {
				points = append(points, Point{Time: r.From.Add(w.duration(r.To.Sub(r.From)))})
			}
			w.requireNearestTimesWork(r.From.Add(-3 * time.Second))
			w.requireNearestTimesWork(r.To.Add(3 * time.Second))
		}
		for _, at := range points {
			_, err := c.restore(t, w.store, at)
			require.NoError(t, err, "%+v is in %+v", at, r)
		}
		if _, err := c.restore(t, w.store, Point{Index: r.Last + 1}); err != nil {
			require.ErrorIs(t, err, ErrUnreachable)
		}
	}
}

func (w *world) requireNearestTimesWork(t time.Time) {
	_, err := w.cluster.restore(w.t, w.store, Point{Time: t})
	var refusal *backup.TimeError
	if !errors.As(err, &refusal) {
		require.True(w.t, err == nil || w.damages, "%v", err)
		return
	}
	require.False(w.t, refusal.Before.IsZero() && refusal.After.IsZero(), "%v", err)
	for _, nearest := range []time.Time{refusal.Before, refusal.After} {
		if !nearest.IsZero() {
			require.Contains(w.t, err.Error(), formatTime(nearest))
			_, failure := w.cluster.restore(w.t, w.store, Point{Time: nearest})
			require.NoError(w.t, failure, "the refusal was: %v", err)
		}
	}
}

// checkDryRun compares a dry run with what an archiver then deletes. The archiver's cut moves while it runs, so the result
// must lie between the predictions for its start and for its end.
func (w *world) checkDryRun() {
	t, o := w.t, w.options
	o.Retention, o.FullInterval = time.Second+w.duration(o.Retention), time.Hour
	w.store.with(func() { w.store.deleted = nil })
	before, fulls := newMemoryStore(0), w.store.named(kindFull)
	before.objects = maps.Clone(w.store.objects)
	predict := func() Expiry {
		o, unchanged := o, maps.Clone(before.objects)
		require.NoError(t, o.complete())
		l, err := listAll(t.Context(), before)
		require.NoError(t, err)
		e, err := newArchiver(w.cluster, before, o).dryRun(t.Context(), l, nil)
		require.NoError(t, err)
		require.Equal(t, unchanged, before.objects)
		return e
	}
	least := predict()
	p := startProcess(t, w.cluster, w.store, o, w.random.Uint64())
	time.Sleep((aloneChecks + 3) * watchIntervals * o.Interval)
	require.NoError(t, p.stop())
	most := predict()
	deleted := slices.DeleteFunc(fulls, func(full object) bool { return w.store.objects[full.name()] != nil })
	// The dry run predicts too much if its clock is ahead, or if a merge has joined expired entries with newer ones.
	merged := slices.ContainsFunc(w.store.named(kindLog), func(log object) bool { return before.objects[log.name()] == nil })
	if w.cluster.offset >= 0 && !merged {
		require.GreaterOrEqual(t, len(deleted), least.Fulls)
	}
	require.LessOrEqual(t, len(deleted), most.Fulls)
}
