package pebblestate

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/topics"
	"github.com/oarlock/oarlock/statemachine"
)

// An openQuery has the view of a query that takes long.
type openQuery struct {
	*snapshot
	want *oracle
}

// A txHistory interleaves the calls of commands with those of queries.
type txHistory struct {
	t     *testing.T
	r     *rand.Rand
	m     *Machine
	fault *readFault
	keys  []string
	time  int64

	current, committed *oracle
	queries            [3]openQuery
}

func (h *txHistory) key() []byte { return []byte(pick(h.r, h.keys...)) }

// step makes a call that is also allowed in the body of a loop.
func (h *txHistory) step(depth int) {
	tx, key := &h.m.tx, h.key()
	switch n := h.r.IntN(100); {
	case n < 30:
		value, due := []byte(randomValue(h.r)), pick(h.r, 0, 0, 0, h.time+1+h.r.Int64N(9), h.time+1+h.r.Int64N(3), h.time-h.r.Int64N(9))
		requireSame(h.t, []bool{h.current.SetExpiring(key, value, due)}, []bool{tx.SetExpiring(key, value, due)})
		spoil(key, value)
	case n < 55:
		requireSame(h.t, []bool{h.current.Delete(key)}, []bool{tx.Delete(key)})
		spoil(key)
	case n < 58:
		h.current.Rollback()
		tx.Rollback()
	case n < 75:
		h.read(&tx.View, h.current, depth)
	default:
		query := pick(h.r, h.queries[:]...)
		h.read(query.view, query.want, depth)
	}
}

func (h *txHistory) read(view *View, want *oracle, depth int) {
	if depth < 2 && h.r.IntN(2) == 0 {
		h.scan(view, want, depth)
		return
	}
	key := h.key()
	it, exists := want.items[string(key)]
	value, found := view.Get(key)
	requireSame(h.t, []any{string(key), exists, string(it.Value), it.Due}, []any{string(key), found, string(value), view.Due(key)})
	requireSame(h.t, []any{want.Len(), want.hash()}, []any{view.Len(), view.Hash()})
	spoil(key, value)
}

// scan checks a loop that may end early, and whose body makes further calls.
func (h *txHistory) scan(view *View, state *oracle, depth int) {
	from, to := pick(h.r, nil, h.key()), pick(h.r, nil, h.key())
	values := map[string]string{}
	for key, it := range state.items {
		values[key] = string(it.Value)
	}
	want := sortedPairs(values, func(key string) bool { return key >= string(from) && (to == nil || key < string(to)) })
	count := pick(h.r, 1, 1+h.r.IntN(len(h.keys)), len(h.keys)+1)
	var got []pair
	for key, value := range view.Scan(from, to) {
		got = append(got, pair{string(key), string(value)})
		if len(got) == count {
			break
		}
		if h.r.IntN(4) == 0 {
			h.step(depth + 1)
		}
	}
	requireSame(h.t, want[:min(count, len(want))], got)
}

// command runs some steps as a command or as a migration, after which each changed key must be marked as a topic.
func (h *txHistory) command() {
	h.time += pick[int64](h.r, 0, 0, 0, 1)
	before, marks := maps.Clone(h.current.items), (*topics.Set)(h.m.MarkedTopics())
	marks.Begin()
	h.current.begin(h.time)
	if h.r.IntN(5) == 0 {
		stopAt(h.m.Migrate(2, statemachine.Entry{Time: h.time}))
	} else {
		h.m.mustUse(func() { h.m.execute(statemachine.Entry{Time: h.time}) })
	}
	marked, _ := marks.End()
	for _, key := range h.keys {
		if before[key].Hash() != h.current.items[key].Hash() && !slices.Contains(marked, topics.KeyOf(key)) {
			h.t.Fatalf("a query that waits for %q is not woken", key)
		}
	}
}

func (h *txHistory) steps() {
	for range h.r.IntN(7) {
		h.step(0)
	}
}

func (h *txHistory) expire() {
	h.time++
	h.m.Expire(0, h.time)
	h.current.begin(h.time)
	h.current.requireNextDue(h.t, h.m)
}

// writeSnapshot writes the state of an older query, perhaps to a writer that fails.
func (h *txHistory) writeSnapshot() {
	query := pick(h.r, h.queries[:]...)
	want := query.want.snapshot(h.t)
	out := shortWriter{limit: pick(h.r, -1, -1, h.r.IntN(len(want)))}
	mustFail := out.limit >= 0
	written, err := query.WriteTo(&out)
	if mustFail {
		require.Error(h.t, err)
		return
	}
	stopAt(err)
	require.EqualValues(h.t, len(want), written)
	require.True(h.t, bytes.Equal(want, out.Bytes()), "the snapshot at index %d differs", query.want.index)
}

// restore returns to the state of an older query. A restore that breaks off must leave nothing for the next.
func (h *txHistory) restore() {
	if stream := pick(h.r, h.queries[:]...).want.snapshot(h.t); h.r.IntN(2) == 0 {
		end := pick[io.Reader](h.r, iotest.ErrReader(errBrokeOff), bytes.NewReader(nil))
		require.Error(h.t, h.m.RestoreDurable(io.MultiReader(bytes.NewReader(stream[:h.r.IntN(len(stream))]), end), 0, nil))
		if h.r.IntN(2) == 0 {
			return
		}
	}
	h.committed = pick(h.r, h.queries[:]...).want
	require.NoError(h.t, h.m.RestoreDurable(bytes.NewReader(h.committed.snapshot(h.t)), h.committed.index, h.committed.recordList()))
	h.current = h.committed.clone()
	h.current.requireNextDue(h.t, h.m)
}

// betweenCommands does one of the things that a server does between two commands. It reports whether a read has failed.
func (h *txHistory) betweenCommands() (hasFailed bool) {
	switch n := h.r.IntN(100); {
	case n < 42:
		h.commit()
	case n < 66:
		h.replaceQuery()
	case n < 72:
		return h.fault.during(h.t, h.r, h.writeSnapshot)
	case n < 86:
		return h.fault.during(h.t, h.r, h.expire)
	case n < 90:
		h.current.requireNextDue(h.t, h.m)
	case n < 93:
		require.NoError(h.t, h.m.FlushDurable(math.MaxUint64))
		return h.fault.during(h.t, h.r, pick(h.r, h.command, h.expire, h.writeSnapshot, h.replaceQuery)) // No cache has the new table.
	case n < 98:
		h.committed.requireHeldBy(h.t, h.m) // That discards the open transaction.
		h.current = h.committed.clone()
	default:
		h.restore()
	}
	return false
}

// commit may begin a query during the commit, before or after Pebble shows its writes.
func (h *txHistory) commit() {
	gaps, moment := &h.m.db.gaps, h.r.IntN(4)
	h.current.index++
	if moment == 0 {
		next := h.m.tx.meta
		next.Index = h.current.index
		gaps.announce(gaps.fork(), next)
		h.replaceQuery()
	}
	record, earlier := h.current.changeRecord(h.r), gaps.committed
	require.NoError(h.t, h.m.ApplyDurable(nil, nil, h.current.index, func() []statemachine.Record { return []statemachine.Record{record} }))
	h.committed = h.current.clone()
	if moment == 1 {
		gaps.announce(gaps.committed, h.m.tx.meta)
		gaps.committed = earlier
		h.replaceQuery()
		gaps.publish()
	}
}

func (h *txHistory) newQuery() openQuery {
	taken, err := h.m.Snapshot()
	stopAt(err)
	return openQuery{taken.(*snapshot), h.committed}
}

func (h *txHistory) replaceQuery() {
	query := &h.queries[h.r.IntN(len(h.queries))]
	require.NoError(h.t, query.Close())
	*query = h.newQuery()
}

// runTxHistory runs until its end, or until a read fails. fault may be nil.
func runTxHistory(t *testing.T, r *rand.Rand, fault *readFault) {
	h := txHistory{t: t, r: r, fault: fault, keys: randomKeys(r), current: newOracle(), committed: newOracle()}
	options := randomOptions(r, vfs.NewMem())
	if fault != nil {
		options.FS = errorfs.Wrap(options.FS, fault)
	}
	options.Apply = func(*Tx, statemachine.Entry) []byte { h.steps(); return nil }
	options.Migrations = []func(*Tx) error{func(*Tx) error { h.steps(); return nil }}
	h.m = mustOpen(t, options)
	for i := range h.queries {
		h.queries[i] = h.newQuery()
	}
	for range 250 {
		if fault.during(t, r, h.command) || h.betweenCommands() {
			break
		}
		requireBoundedMemory(t, &h.m.db.gaps)
		requireBoundedMemory(t, h.m.db.gaps.committed)
	}
	if h.m.db.fence.Failed() {
		require.Error(t, h.m.ApplyDurable(nil, nil, h.current.index+1, noRecords))
		require.Panics(t, func() { _, _ = h.m.Query(nil) })
	}
	requireClosed(t, h.m)
}

func randomOptions(r *rand.Rand, disk vfs.FS) Options {
	options := testOptions(disk)
	options.Share, options.memtableBytes, options.sizes = pick(r, 1, 1000), randomMemtableBytes(r), diskrows.RandomSizes(r)
	return options
}

func TestCommandsAndOlderQueriesEqualPlainMapsWithAnySizes(t *testing.T) {
	r, histories := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), 50
	if testing.Short() {
		histories = 4
	}
	for range histories {
		runTxHistory(t, r, nil)
	}
}

func TestFailedReadOfAMachineGivesNoWrongResult(t *testing.T) {
	slowtest.Mark(t)
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 200 {
		runTxHistory(t, r, new(readFault))
	}
}

// C's store in memory, and a program that fills a database for a backup, use these calls.
func TestMachineWithoutAServerEqualsAPlainMap(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	options := randomOptions(r, vfs.NewMem())
	m, want, earlier := mustOpen(t, options), newOracle(), newOracle()
	for now := range int64(100) {
		entry := statemachine.Entry{Time: 10 * now, Command: randomProgram(r)}
		switch n := r.IntN(20); {
		case now == 0 || n == 0:
			want, earlier = earlier, want
			require.NoError(t, m.Restore(bytes.NewReader(want.snapshot(t))))
		case n == 1:
			require.NoError(t, m.Close())
			m = mustOpen(t, options)
		case n < 10:
			require.Equal(t, want.apply(entry), m.Apply(entry))
		default:
			failure := pick(r, nil, errBrokeOff)
			want.before = maps.Clone(want.items)
			result := runProgram(want, entry)
			require.Equal(t, failure, m.Fill(func(tx *Tx) error {
				require.Equal(t, result, runProgram(tx, entry))
				return failure
			}))
			if failure != nil {
				want.Rollback()
			}
		}
		want.requireItems(t, m)
		_, _, err := m.Load()
		require.ErrorIs(t, err, statemachine.ErrFilled)
	}
	require.NoError(t, m.Close())
}

// Each commit replaces the only key, so any mix of one state with the gaps of another is visible.
func TestQueriesDuringCommitsSeeTheGapsOfTheirOwnState(t *testing.T) {
	keyAt := func(index uint64) []byte { return []byte{byte(index % 5)} }
	options := testOptions(vfs.NewMem())
	options.memtableBytes, options.sizes.GapSteps = 0, 1
	options.Query = func(view *View, _ []byte) ([]byte, error) {
		var got []pair
		for key, value := range view.Scan(nil, nil) {
			got = append(got, pair{string(key), string(value)})
		}
		want := pair{string(keyAt(view.meta.Index)), fmt.Sprint(view.meta.Index)}
		if len(got) != 1 || got[0] != want {
			return nil, fmt.Errorf("got %q, want %q", got, want)
		}
		return nil, nil
	}
	m := mustOpen(t, options)
	commit := func(index uint64) {
		m.tx.Delete(keyAt(index - 1))
		m.tx.Set(keyAt(index), fmt.Append(nil, index))
		m.tx.forgetUndo()
		require.NoError(t, m.ApplyDurable(nil, nil, index, noRecords))
	}
	commit(1)
	var queries sync.WaitGroup
	var isDone atomic.Bool
	errs := make([]error, 2)
	for i := range errs {
		queries.Go(func() {
			for errs[i] == nil && !isDone.Load() {
				_, errs[i] = m.Query(nil)
			}
		})
	}
	for index := range uint64(3000) {
		commit(index + 2)
	}
	isDone.Store(true)
	queries.Wait()
	require.NoError(t, errors.Join(errs...))
	require.NoError(t, m.Close())
}
