package pebblestate

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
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
		tree.want[key] = pick(h.r, "", fmt.Sprint(h.r.IntN(1000)))
		tree.Set([]byte(key), []byte(tree.want[key]))
	case n < 110:
		delete(tree.want, key)
		tree.Delete([]byte(key))
	case n < 150 || depth > 1:
		want, exists := tree.want[key]
		row, found := tree.Get([]byte(key))
		requireSame(h.t, []any{key, exists, want}, []any{key, found, string(row)})
	case n < 195:
		h.scan(tree, depth)
	case n < 199:
		h.closeView()
		h.openView(tree)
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

func (h *treeHistory) load(want map[string]string) *checkedTree {
	tree := h.store.NewTree()
	for _, p := range sortedPairs(want, anyKey) {
		require.NoError(h.t, tree.Load([]byte(p.key), []byte(p.value)))
	}
	require.NoError(h.t, tree.FinishLoad())
	return &checkedTree{tree, want}
}

func (h *treeHistory) openView(tree *checkedTree) {
	view, err := tree.View()
	require.NoError(h.t, err)
	h.view, h.viewWant = view, sortedPairs(tree.want, anyKey)
}

func (h *treeHistory) closeView() {
	var got []pair
	require.NoError(h.t, h.view.Each(func(key, row []byte) bool {
		got = append(got, pair{string(key), string(row)})
		return true
	}))
	require.NoError(h.t, h.view.Close())
	requireSame(h.t, h.viewWant, got)
}

func (h *treeHistory) run() {
	for i := range h.trees {
		h.trees[i] = h.load(map[string]string{})
	}
	h.openView(h.trees[0])
	for range 800 {
		h.step(0)
		if disk, ok := h.store.(*rowStore); ok {
			requireBoundedMemory(h.t, &disk.db.gaps)
		}
	}
	h.closeView()
}

func TestRowTreesEqualPlainMapsWithAnySizes(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 16 {
		disk, database, err := openRows(testDir, diskrows.Options{
			FS: vfs.NewMem(), Share: pick(r, 1, 1000), MemtableBytes: randomMemtableBytes(r), Sizes: diskrows.RandomSizes(r),
		})
		require.NoError(t, err)
		for _, store := range []rows.Store{disk, rows.Memory{}} {
			h := treeHistory{t: t, r: r, store: store, keys: randomKeys(r)}
			h.run()
		}
		require.NoError(t, database.Close())
	}
}
