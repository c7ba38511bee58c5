package pebblestate

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// randomKeys returns the keys of one history. They are few, so that they are reused, and some have no key between them.
func randomKeys(r *rand.Rand) []string {
	keys := make([]string, 2+r.IntN(4<<r.IntN(5)))
	for i := range keys {
		for range r.IntN(4) {
			keys[i] += pick(r, "\x00", "\x00", "\x01", "a", "b", "\xff")
		}
	}
	return keys
}

// randomValue returns a value that is rarely too large for a gap to keep, or for one block of a table.
func randomValue(r *rand.Rand) string {
	if r.IntN(30) == 0 {
		return strings.Repeat(fmt.Sprint(r.IntN(10)), r.IntN(1<<r.IntN(14)))
	}
	return pick(r, "", fmt.Sprint(r.IntN(1000)))
}

// randomMemtableBytes returns a size that a history fills several times, or never.
func randomMemtableBytes(r *rand.Rand) int { return pick(r, 16<<10, 64<<10, 1<<20) }

// requireSame is like require.Equal, which would take most of a history's time.
func requireSame[T comparable](t *testing.T, want, got []T) {
	if !slices.Equal(want, got) {
		t.Helper()
		require.Equal(t, want, got)
	}
}

type pair struct{ key, value string }

func sortedPairs(of map[string]string, keep func(key string) bool) (pairs []pair) {
	for _, key := range slices.Sorted(maps.Keys(of)) {
		if keep(key) {
			pairs = append(pairs, pair{key, of[key]})
		}
	}
	return pairs
}

func anyKey(string) bool { return true }

// A checkedTree is a tree with its oracle.
type checkedTree struct {
	rows.Tree
	want map[string]string
}

// A treeHistory makes random calls on neighbouring trees of one store.
type treeHistory struct {
	t     *testing.T
	r     *rand.Rand
	store rows.Store
	fault *readFault
	keys  []string
	trees [2]*checkedTree

	view     rows.View // was opened earlier
	viewWant []pair
}

func (h *treeHistory) step(depth int) {
	i, key := h.r.IntN(len(h.trees)), pick(h.r, h.keys...)
	tree := h.trees[i]
	switch n := h.r.IntN(200); {
	case n < 60:
		tree.want[key] = randomValue(h.r)
		ownKey, ownRow := []byte(key), []byte(tree.want[key])
		tree.Set(ownKey, ownRow)
		spoil(ownKey, ownRow)
	case n < 110:
		delete(tree.want, key)
		tree.Delete([]byte(key))
	case n < 150 || depth > 1:
		h.get(tree, key)
	case n < 193:
		h.scan(tree, depth)
	case n < 198:
		h.renewView()
	default:
		tree.Drop()
		h.trees[i] = h.load(pick(h.r, tree.want, map[string]string{}))
	}
}

// scan checks a loop that may end early, and whose body makes further calls.
func (h *treeHistory) scan(tree *checkedTree, depth int) {
	bound := func() []byte { return pick(h.r, nil, []byte(pick(h.r, h.keys...))) }
	span := rows.Span{From: bound(), To: bound(), Backward: h.r.IntN(2) == 0}
	want := sortedPairs(tree.want, func(key string) bool {
		return key >= string(span.From) && (span.To == nil || key < string(span.To))
	})
	if span.Backward {
		slices.Reverse(want)
	}
	count := pick(h.r, 1, 1+h.r.IntN(len(h.keys)), len(h.keys)+1)
	var got []pair
	for key, row := range tree.Range(span) {
		got = append(got, pair{string(key), string(row)})
		if len(got) == count {
			break
		}
		if h.r.IntN(4) == 0 {
			h.step(depth + 1)
		}
	}
	requireSame(h.t, want[:min(count, len(want))], got)
}

// load fills a tree from sorted runs that overlap. Before that, it may abandon the load of another tree.
func (h *treeHistory) load(want map[string]string) *checkedTree {
	runs := make([][]pair, 1+h.r.IntN(3))
	for _, p := range sortedPairs(want, anyKey) {
		i := h.r.IntN(len(runs))
		runs[i] = append(runs[i], p)
	}
	if h.r.IntN(4) == 0 {
		abandoned := h.store.NewTree()
		loadRun(abandoned, runs[0])
		abandoned.Drop()
	}
	tree := h.store.NewTree()
	for _, run := range runs {
		loadRun(tree, run)
		stopAt(tree.FinishLoad())
	}
	if len(want) > 0 { // A tree must not mistake the last loaded key for one that it has read.
		h.get(&checkedTree{tree, want}, slices.Concat(runs...)[len(want)-1].key)
	}
	return &checkedTree{tree, want}
}

func loadRun(tree rows.Tree, run []pair) {
	for _, p := range run {
		ownKey, ownRow := []byte(p.key), []byte(p.value)
		stopAt(tree.Load(ownKey, ownRow))
		spoil(ownKey, ownRow)
	}
}

func (h *treeHistory) get(tree *checkedTree, key string) {
	want, exists := tree.want[key]
	row, found := tree.Get([]byte(key))
	requireSame(h.t, []any{key, exists, want}, []any{key, found, string(row)})
}

func (h *treeHistory) openView(tree *checkedTree) {
	view, err := tree.View()
	stopAt(err)
	h.view, h.viewWant = view, sortedPairs(tree.want, anyKey)
}

func (h *treeHistory) closeView() {
	view := h.view
	h.view = nil
	defer func() { require.NoError(h.t, view.Close()) }()
	for _, count := range []int{1 + h.r.IntN(len(h.keys)), len(h.keys) + 1} {
		var got []pair
		stopAt(view.Each(func(key, row []byte) bool {
			got = append(got, pair{string(key), string(row)})
			return len(got) < count
		}))
		requireSame(h.t, h.viewWant[:min(count, len(h.viewWant))], got)
	}
}

func (h *treeHistory) run() {
	for i := range h.trees {
		h.trees[i] = h.load(map[string]string{})
	}
	h.openView(h.trees[0])
	defer func() {
		if h.view != nil {
			require.NoError(h.t, h.view.Close())
		}
	}()
	disk, isOnDisk := h.store.(*rowStore)
	for range 800 {
		step := func() { h.step(0) }
		if isOnDisk && h.r.IntN(60) == 0 {
			require.NoError(h.t, disk.db.Flush())
			step = pick(h.r, step, h.renewView, func() { h.scan(h.trees[0], 0) }) // No cache has the new table.
		}
		if h.fault.during(h.t, h.r, step) {
			return
		}
		if isOnDisk {
			requireBoundedMemory(h.t, &disk.db.gaps)
		}
	}
	h.closeView()
}

func (h *treeHistory) renewView() {
	h.closeView()
	h.openView(pick(h.r, h.trees[:]...))
}

func openRandomRows(t *testing.T, r *rand.Rand, disk vfs.FS) *rowStore {
	store, _, err := openRows(testDir, diskrows.Options{
		FS: disk, Share: pick(r, 1, 1000), MemtableBytes: randomMemtableBytes(r), Sizes: diskrows.RandomSizes(r),
	})
	require.NoError(t, err)
	return store.(*rowStore)
}

func TestRowTreesEqualPlainMapsWithAnySizes(t *testing.T) {
	r, histories := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), 60
	if testing.Short() {
		histories = 5
	}
	for range histories {
		disk := openRandomRows(t, r, vfs.NewMem())
		for _, store := range []rows.Store{disk, rows.Memory{}} {
			h := treeHistory{t: t, r: r, store: store, keys: randomKeys(r)}
			h.run()
		}
		require.NoError(t, disk.Close())
		require.ErrorIs(t, disk.Err(), errRowsClosed)
	}
}

func TestFailedReadOfATreeGivesNoWrongResult(t *testing.T) {
	slowtest.Mark(t)
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 300 {
		fault := new(readFault)
		disk := openRandomRows(t, r, errorfs.Wrap(vfs.NewMem(), fault))
		h := treeHistory{t: t, r: r, store: disk, fault: fault, keys: randomKeys(r)}
		h.run()
		requireClosed(t, disk)
	}
}
