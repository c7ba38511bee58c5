package tables

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

// The histories of random_test.go vary the types of rows. Those of this file have one type of state, with every kind of field.

type plant struct {
	oarlock.Topics
	Jobs   oarlock.Table[pair, job]
	Alarms oarlock.Timers
	Meters meters
}

type meters struct {
	Count int
	Notes [2]string
}

type pair struct {
	Name string
	Rank int64
}

func comparePairs(a, b pair) int {
	return cmp.Or(strings.Compare(a.Name, b.Name), cmp.Compare(a.Rank, b.Rank))
}

func randomPair(r *rand.Rand) pair {
	return pair{pick(r, "", "a", "a\x00", "a\xff", "ab"), pick(r, math.MinInt64, -256, -1, 0, 255, math.MaxInt64, r.Int64N(300)-150)}
}

type job struct {
	Tags  []pair
	Level uint64
	Data  []byte
}

// largeText exceeds a chunk of a snapshot.
var largeText = strings.Repeat("large", 60<<10)

func tagsOf(_ pair, j job) []pair { return j.Tags }

// unluckyLevel is stored without an entry.
const unluckyLevel = 7

// levelOf breaks both rules that must harm no other index: it changes its row, and may panic.
func levelOf(_ pair, j job) []uint64 {
	clear(j.Tags)
	if j.Level == unluckyLevel {
		panic("unlucky")
	}
	return []uint64{j.Level}
}

var byLevel, byTag = oarlock.NewIndex(levelOf), oarlock.NewIndex(tagsOf)

func (s *plant) keepIndexes() { s.Jobs = oarlock.Indexed(byLevel, byTag) }

func (s *plant) requireIndexes(t *testing.T) {
	requireIndex(t, &s.Jobs, byTag, tagsOf)
	requireIndex(t, &s.Jobs, byLevel, func(_ pair, j job) []uint64 {
		return slices.DeleteFunc([]uint64{j.Level}, func(level uint64) bool { return level == unluckyLevel })
	})
}

// plainPlant is the oracle.
type plainPlant struct {
	jobs   map[pair]job
	alarms map[string]int64
	meters meters
}

func (p plainPlant) clone() plainPlant {
	return plainPlant{maps.Clone(p.jobs), maps.Clone(p.alarms), p.meters}
}

// earliest returns the alarm that is due first.
func (p plainPlant) earliest() (name string, due int64, exists bool) {
	for other, otherDue := range p.alarms {
		if !exists || otherDue < due {
			name, due, exists = other, otherDue, true
		}
	}
	return name, due, exists
}

const (
	alarmCount = 3
	// roundNanos separates the due times that two rounds choose, and makes equal ones unlikely.
	roundNanos = 1 << 40
)

// A worker makes the same random calls to a state and to the oracle.
type worker struct {
	t     *testing.T
	r     *rand.Rand
	state *plant
	want  *plainPlant
	round int64
}

func (w *worker) put(k pair) {
	j := job{Level: pick[uint64](w.r, 0, 1, unluckyLevel, math.MaxUint64)}
	for range w.r.IntN(4) {
		j.Tags = append(j.Tags, randomPair(w.r))
	}
	if w.r.IntN(4) == 0 {
		j.Data = []byte(largeText[w.r.IntN(5):][:pick(w.r, 1, 2, 3, 1+w.r.IntN(1<<w.r.IntN(17)))]) // Some exceed the undo's buffer.
	}
	own := job{slices.Clone(j.Tags), j.Level, slices.Clone(j.Data)}
	w.state.Jobs.Put(k, own)
	own.spoil()
	w.want.jobs[k] = j
}

// spoil overwrites a row that belongs to the caller.
func (j job) spoil() {
	clear(j.Tags)
	clear(j.Data)
}

func (j job) equal(other job) bool {
	return j.Level == other.Level && slices.Equal(j.Tags, other.Tags) && bytes.Equal(j.Data, other.Data)
}

func (w *worker) delete(k pair) {
	want, exists := w.want.jobs[k]
	got, found := w.state.Jobs.Get(k)
	require.Equal(w.t, exists, w.state.Jobs.Delete(k))
	require.True(w.t, exists == found && want.equal(got), "row %v", k)
	got.spoil()
	delete(w.want.jobs, k)
}

func (w *worker) step(isInLoop bool) {
	k, alarm := randomPair(w.r), fmt.Sprint(w.r.IntN(alarmCount))
	switch n := w.r.IntN(200); {
	case n < 60:
		w.put(k)
	case n < 80:
		w.delete(k)
	case n < 84:
		w.state.Jobs.Clear()
		clear(w.want.jobs)
	case n < 86: // Many rows give the B-tree several nodes, and the disk gaps.
		for k.Rank = -70; k.Rank < 70; k.Rank++ {
			w.put(k)
		}
	case n < 88:
		for range 40 {
			w.put(k)
		}
	case n < 120:
		due := w.round*roundNanos + w.r.Int64N(roundNanos)
		w.state.Alarms.Set(oarlock.Entry{}, alarm, time.Duration(due))
		w.want.alarms[alarm] = due
	case n < 128:
		w.state.Alarms.Stop(alarm)
		delete(w.want.alarms, alarm)
	case n < 131:
		w.state.Alarms = oarlock.Timers{}
		clear(w.want.alarms)
	case n < 145 || isInLoop:
		note := ""
		if w.r.IntN(10) == 0 {
			note = largeText
		}
		for _, m := range []*meters{&w.state.Meters, &w.want.meters} {
			m.Count++
			m.Notes = [2]string{note, alarm}
		}
		w.state.Changed(alarm)
	default:
		w.loop()
	}
}

// A selection is a random range.
type selection struct {
	prefix, first      pair
	fields             int
	backward, hasFirst bool
}

func selected[V any](s selection, r oarlock.Range[pair, V]) iter.Seq2[pair, V] {
	if s.backward {
		r = r.Backward()
	}
	if s.hasFirst {
		return r.From(s.first)
	}
	return r.All()
}

// of is the oracle for selected. An entry has the key by which a loop sorts, and then the table's key.
func (s selection) of(entries [][2]pair) [][2]pair {
	slices.SortFunc(entries, func(a, b [2]pair) int { return cmp.Or(comparePairs(a[0], b[0]), comparePairs(a[1], b[1])) })
	entries = slices.Compact(entries)
	direction := 1
	if s.backward {
		slices.Reverse(entries)
		direction = -1
	}
	return slices.DeleteFunc(entries, func(e [2]pair) bool {
		lacksPrefix := s.fields > 0 && e[0].Name != s.prefix.Name || s.fields > 1 && e[0].Rank != s.prefix.Rank
		return lacksPrefix || s.hasFirst && direction*comparePairs(e[0], s.first) < 0
	})
}

// loop reads a range of the rows or of an index, and may write meanwhile.
func (w *worker) loop() {
	s := selection{randomPair(w.r), randomPair(w.r), pick(w.r, 0, 1, 1, 2), pick(w.r, true, false), pick(w.r, true, false)}
	readsIndex, action, limit := pick(w.r, true, false), pick(w.r, "read", "delete", "write"), pick(w.r, 1, 3, 60, 1000)
	before := maps.Clone(w.want.jobs)
	var want, got [][2]pair
	for k, j := range before {
		if !readsIndex {
			j.Tags = []pair{k}
		}
		for _, tag := range j.Tags {
			want = append(want, [2]pair{tag, k})
		}
	}
	want = s.of(want)
	visit := func(sorted, k pair) bool {
		got = append(got, [2]pair{sorted, k})
		if action == "delete" {
			w.delete(k)
		} else if action == "write" && len(got) < 5 {
			w.step(true)
		}
		return len(got) < limit
	}
	if readsIndex {
		selected(s, byTag.Of(&w.state.Jobs).Prefix(s.prefix, s.fields))(visit)
	} else {
		selected(s, w.state.Jobs.Prefix(s.prefix, s.fields))(func(k pair, j job) bool {
			require.True(w.t, before[k].equal(j), "row %v", k)
			j.spoil()
			return visit(k, k)
		})
	}
	require.True(w.t, slices.Equal(want[:min(limit, len(want))], got), "%+v yields %v, not %v", s, got, want)
}

// A plantHistory runs replicas with random programs and stores, and the oracle.
type plantHistory struct {
	environment
	replicas [3]*machine[*plant]
	schema   []string
	oracle   plainPlant
	round    int64
	earlier  []byte // a snapshot of an earlier round
}

func (h *plantHistory) newReplica() *machine[*plant] {
	m := newMachine[plant](pick(h.r, plainProgram, atomicProgram), pick(h.r, plainProgram, indexedProgram, indexedProgram))
	m.start(h.t, h.randomStore(), h.schema)
	return m
}

// The ways in which a function can end.
const (
	withSuccess = iota
	withFailedPut
	withIgnoredFailure
	withAssignment
	withRefusal
)

// function returns the same calls for each replica. They leave in after what the oracle holds at their end.
func (h *plantHistory) function(end int, after *plainPlant) func(*plant) {
	seed, steps := h.r.Uint64(), h.r.IntN(8)
	return func(s *plant) {
		*after = h.oracle.clone()
		w := worker{h.t, rand.New(rand.NewPCG(seed, 0)), s, after, h.round}
		if end == withIgnoredFailure {
			panicOf(func() { s.Jobs.Put(pair{Name: tooLongText}, job{}) })
		}
		for range steps {
			w.step(false)
		}
		switch end {
		case withFailedPut:
			s.Jobs.Put(pair{Name: tooLongText}, job{})
		case withAssignment:
			w.put(pair{})
			s.Jobs = oarlock.Table[pair, job]{}
		}
	}
}

func (h *plantHistory) command() {
	var after plainPlant
	end := pick(h.r, withSuccess, withSuccess, withSuccess, withSuccess, withFailedPut, withIgnoredFailure, withAssignment, withRefusal)
	function, hash := h.function(end, &after), h.replicas[0].StateHash()
	for _, m := range h.replicas {
		err := m.refuse(map[int]error{withRefusal: errRefused}[end], function)
		require.Equal(h.t, end == withSuccess, err == nil, "%v", err)
	}
	if end == withSuccess || !isAtomic(h.schema) {
		h.oracle = after
	} else {
		require.Equal(h.t, hash, h.replicas[0].StateHash())
	}
}

// writeInQuery must fail, and change nothing.
func (h *plantHistory) writeInQuery() {
	k := randomPair(h.r)
	write := pick(h.r, func(s *plant) { s.Jobs.Put(k, job{}) }, func(s *plant) { s.Jobs.Delete(k) }, func(s *plant) { s.Jobs.Clear() })
	require.ErrorContains(h.t, pick(h.r, h.replicas[:]...).read(write), "can be changed only in a command")
}

func (h *plantHistory) fireAlarm() {
	name, due, exists := h.oracle.earliest()
	if !exists {
		return
	}
	delete(h.oracle.alarms, name)
	var after plainPlant
	end := pick(h.r, withSuccess, withFailedPut, withAssignment)
	function := h.function(end, &after)
	for _, m := range h.replicas {
		m.next = function
		m.modelMachine.(statemachine.Scheduled).Expire(1, due)
	}
	if end == withSuccess || !isAtomic(h.schema) {
		h.oracle = after
	} else if next, isSetAgain := after.alarms[name]; isSetAgain {
		h.oracle.alarms[name] = next
	}
}

// restore restores a snapshot that was taken before the latest function, and is written only now.
func (h *plantHistory) restore(snapshot statemachine.Snapshot) {
	data := written(h.t, snapshot)
	for i, m := range h.replicas {
		if h.r.IntN(2) == 0 {
			require.NoError(h.t, m.Close())
			h.replicas[i] = h.newReplica()
		}
		require.NoError(h.t, h.replicas[i].loadFrom(h.inPieces(data), h.schema))
	}
	h.earlier = data
}

func (h *plantHistory) compare() {
	for _, m := range h.replicas {
		require.Equal(h.t, h.replicas[0].StateHash(), m.StateHash())
		require.NoError(h.t, m.read(func(s *plant) {
			got := plainPlant{maps.Collect(s.Jobs.All()), map[string]int64{}, s.Meters}
			for n := range alarmCount {
				if due, isSet := s.Alarms.Due(fmt.Sprint(n)); isSet {
					got.alarms[fmt.Sprint(n)] = due
				}
			}
			if !maps.EqualFunc(h.oracle.jobs, got.jobs, job.equal) {
				require.Equal(h.t, h.oracle.jobs, got.jobs)
			}
			require.Equal(h.t, h.oracle.alarms, got.alarms)
			require.True(h.t, h.oracle.meters == got.meters, "%.20v", got.meters)
			require.Len(h.t, h.oracle.jobs, s.Jobs.Len())
		}))
		m.requireIndexes(h.t)
		require.NotContains(h.t, fmt.Sprint(m.Inspect().CallProblems), "is wrong")
		_, want, _ := h.oracle.earliest()
		due, _ := m.modelMachine.(statemachine.Scheduled).NextDue()
		require.Equal(h.t, want, due)
	}
}

func (h *plantHistory) run(rounds int64) {
	for i := range h.replicas {
		h.replicas[i] = h.newReplica()
	}
	h.earlier = h.replicas[0].save(h.t)
	for h.round = 1; h.round <= rounds; h.round++ {
		snapshot, err := pick(h.r, h.replicas[:]...).Snapshot()
		require.NoError(h.t, err)
		before := h.oracle.clone()
		pick(h.r, h.command, h.command, h.fireAlarm)()
		if h.r.IntN(6) == 0 {
			h.writeInQuery()
			h.failTransfers(pick(h.r, h.replicas[:]...), h.earlier)
		}
		h.compare()
		if h.r.IntN(10) == 0 {
			h.restore(snapshot)
			h.oracle = before
			h.compare()
		}
		require.NoError(h.t, snapshot.Close())
		if h.r.IntN(20) == 0 {
			h.schema = newMachine[plant](pick(h.r, plainProgram, atomicProgram, atomicProgram)).Schema()
			for _, m := range h.replicas {
				require.NoError(h.t, m.ChangeSchema(h.schema))
			}
		}
	}
	for _, m := range h.replicas {
		require.NoError(h.t, m.Close())
	}
}

func TestCommandsAndTimersThatFailAtAnyPointEqualPlainMaps(t *testing.T) {
	seed, count, rounds := testcluster.Seed(t), *histories, int64(300)
	if testing.Short() {
		count, rounds = 1, 60
	}
	for i := range uint64(count) {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			h := plantHistory{
				environment: newEnvironment(t, rand.New(rand.NewPCG(seed, i))), schema: newMachine[plant](atomicProgram).Schema(),
				oracle: plainPlant{jobs: map[pair]job{}, alarms: map[string]int64{}},
			}
			h.run(rounds)
		})
	}
}
