package pebblestate

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/items"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// An openQuery has the view of a query that takes long.
type openQuery struct {
	snapshot *pebble.Snapshot
	view     *View
	want     *oracle
}

// A txHistory interleaves the calls of commands with those of queries.
type txHistory struct {
	t    *testing.T
	r    *rand.Rand
	m    *Machine
	keys []string
	time int64

	current, committed *oracle
	queries            [3]openQuery
}

func (h *txHistory) key() []byte { return []byte(pick(h.r, h.keys...)) }

// step makes a call that is also allowed in the body of a loop.
func (h *txHistory) step(depth int) {
	tx, key := &h.m.tx, h.key()
	switch n := h.r.IntN(100); {
	case n < 30:
		value, due := fmt.Append(nil, h.r.IntN(1000)), pick(h.r, 0, 0, h.time+1+h.r.Int64N(3))
		requireSame(h.t, []bool{h.current.SetExpiring(key, value, due)}, []bool{tx.SetExpiring(key, value, due)})
	case n < 55:
		requireSame(h.t, []bool{h.current.Delete(key)}, []bool{tx.Delete(key)})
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

// betweenCommands does one of the things that a server does between two commands.
func (h *txHistory) betweenCommands() {
	h.m.tx.forgetUndo()
	switch n := h.r.IntN(100); {
	case n < 45:
		h.commit()
	case n < 75:
		h.replaceQuery()
	case n < 93:
		h.time++
		h.m.Expire(0, h.time)
		maps.DeleteFunc(h.current.items, func(_ string, it items.Item) bool { return it.Due != 0 && it.Due <= h.time })
		h.current.requireNextDue(h.t, h.m)
	case n < 99:
		h.committed.requireHeldBy(h.t, h.m) // That discards the open transaction.
		h.current = h.committed.clone()
	default:
		h.committed = pick(h.r, h.queries[:]...).want
		require.NoError(h.t, h.m.RestoreDurable(bytes.NewReader(h.committed.snapshot(h.t)), h.committed.index, nil))
		h.current = h.committed.clone()
	}
	h.current.before = maps.Clone(h.current.items)
}

// commit may begin a query after the commit has begun, but before Pebble shows its writes.
func (h *txHistory) commit() {
	h.current.index++
	if h.r.IntN(3) == 0 {
		next := h.m.tx.meta
		next.Index = h.current.index
		h.m.db.gaps.announce(h.m.db.gaps.fork(), next)
		h.replaceQuery()
	}
	require.NoError(h.t, h.m.ApplyDurable(nil, nil, h.current.index, noRecords))
	h.committed = h.current.clone()
}

func (h *txHistory) newQuery() openQuery {
	snapshot, view := h.m.capture()
	return openQuery{snapshot, view, h.committed}
}

func (h *txHistory) replaceQuery() {
	query := &h.queries[h.r.IntN(len(h.queries))]
	require.NoError(h.t, query.snapshot.Close())
	*query = h.newQuery()
}

func (h *txHistory) run() {
	h.current.before = map[string]items.Item{}
	for i := range h.queries {
		h.queries[i] = h.newQuery()
	}
	for range 250 {
		for range h.r.IntN(7) {
			h.step(0)
		}
		h.betweenCommands()
		requireBoundedMemory(h.t, &h.m.db.gaps)
		requireBoundedMemory(h.t, h.m.db.gaps.committed)
	}
	for _, query := range h.queries {
		require.NoError(h.t, query.snapshot.Close())
	}
}

func TestCommandsAndOlderQueriesEqualPlainMapsWithAnySizes(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 16 {
		options := testOptions(vfs.NewMem())
		options.Share, options.memtableBytes, options.sizes = pick(r, 1, 1000), randomMemtableBytes(r), diskrows.RandomSizes(r)
		h := txHistory{t: t, r: r, m: mustOpen(t, options), keys: randomKeys(r), current: newOracle(), committed: newOracle()}
		h.run()
		require.NoError(t, h.m.Close())
	}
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
