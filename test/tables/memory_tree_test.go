package tables

import (
	"bytes"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// A treeHistory makes random calls to a tree and a plain map.
type treeHistory struct {
	t        *testing.T
	r        *rand.Rand
	tree     rows.Tree
	want     map[string]string
	keyCount int
	deletes  int // in percent
}

func (h *treeHistory) randomKey() string {
	n := h.r.IntN(h.keyCount)
	if h.r.IntN(2) == 0 { // Readers that see few writes must see these.
		n %= 8
	}
	switch n {
	case 0:
		return ""
	case 9:
		return strings.Repeat("long", 20<<10)
	}
	return fmt.Sprint(n)
}

func (h *treeHistory) get(key string) {
	row, found := h.tree.Get([]byte(key))
	if want, exists := h.want[key]; found != exists || string(row) != want {
		h.t.Fatalf("Get returns %q for %.20q, not %q", row, key, want)
	}
}

// write usually reads the same row first, and usually keeps about its length.
func (h *treeHistory) write() {
	key := h.randomKey()
	h.get(key)
	if h.r.IntN(4) == 0 {
		key = h.randomKey()
	}
	if h.r.IntN(100) < h.deletes {
		h.tree.Delete([]byte(key))
		delete(h.want, key)
		return
	}
	length := max(0, len(h.want[key])+h.r.IntN(7)-3)
	if h.r.IntN(4) == 0 {
		length = h.r.IntN(1 << h.r.IntN(11))
	}
	ownKey, row := []byte(key), bytes.Repeat([]byte{byte(h.r.Uint32())}, length)
	h.want[key] = string(row)
	h.tree.Set(ownKey, row)
	clear(ownKey)
	clear(row)
}

// A treeReader is a loop or a view. It must see the rows as they were at its start.
type treeReader struct {
	next   func() (key, row []byte, ok bool)
	close  func()
	unread map[string]string
	// The latest row, and its copy. The body of a loop may write before it uses that row.
	row  []byte
	copy string
}

func (h *treeHistory) openReader() *treeReader {
	r := &treeReader{unread: maps.Clone(h.want)}
	if h.r.IntN(2) == 0 {
		r.next, r.close = iter.Pull2(h.tree.Range(rows.Span{Backward: h.r.IntN(2) == 0}))
		h.advance(r) // A loop begins only here.
		return r
	}
	view, err := h.tree.View()
	require.NoError(h.t, err)
	next, stop := iter.Pull2(func(yield func(key, row []byte) bool) { assert.NoError(h.t, view.Each(yield)) })
	closes := 1 + h.r.IntN(2)
	r.next, r.close = next, func() {
		stop()
		for range closes {
			require.NoError(h.t, view.Close())
		}
	}
	return r
}

func (h *treeHistory) advance(r *treeReader) (more bool) {
	if string(r.row) != r.copy {
		h.t.Fatalf("a reader sees an overwritten row: %q has become %q", r.copy, r.row)
	}
	key, row, more := r.next()
	want, exists := r.unread[string(key)]
	switch {
	case !more:
		require.Empty(h.t, r.unread)
	case !exists || string(row) != want:
		h.t.Fatalf("a reader sees an overwritten row: %q for %.20q, not %q", row, key, want)
	}
	delete(r.unread, string(key))
	r.row, r.copy = row, string(row)
	return more
}

// overlapReaders opens and closes readers in any order, with writes between.
func (h *treeHistory) overlapReaders() {
	var slots [2]*treeReader
	finish := func(i int) {
		for more := h.r.IntN(4) > 0; more; { // Some end early.
			more = h.advance(slots[i])
		}
		slots[i].close()
		slots[i] = nil
	}
	for range 6 {
		if i := h.r.IntN(len(slots)); slots[i] == nil {
			slots[i] = h.openReader()
		} else {
			finish(i)
		}
		for range h.r.IntN(30) {
			h.write()
		}
	}
	for i, r := range slots {
		if r != nil {
			finish(i)
		}
	}
}

// The tree changes its pages in place, and splits and joins them as it grows and shrinks.
func TestNoReaderOfAMemoryTreeSeesALaterWrite(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, keyCount := range []int{10, 100, 6000} {
		h := treeHistory{t: t, r: r, tree: rows.Memory{}.NewTree(), want: map[string]string{}, keyCount: keyCount}
		for round := range 24 {
			h.deletes = []int{5, 5, 95, 95, 95, 30}[round/2%6]
			for range keyCount {
				h.write()
			}
			h.overlapReaders()
		}
		for key := range h.want {
			h.get(key)
		}
	}
}

// With -race, this shows that a row is overwritten only after another goroutine has read it.
func TestViewsOfAMemoryTreeCanBeReadAndClosedBesideWrites(t *testing.T) {
	h := treeHistory{t: t, r: rand.New(rand.NewPCG(testcluster.Seed(t), 0)), tree: rows.Memory{}.NewTree(), want: map[string]string{}, keyCount: 8}
	var readers sync.WaitGroup
	defer readers.Wait()
	for range 50 {
		view, err := h.tree.View()
		require.NoError(t, err)
		want, got := maps.Clone(h.want), map[string]string{}
		readers.Go(func() {
			assert.NoError(t, view.Each(func(key, row []byte) bool {
				got[string(key)] = string(row)
				return true
			}))
			assert.NoError(t, view.Close())
			assert.Equal(t, want, got)
		})
		for range 500 {
			h.write()
		}
	}
}

func TestMemoryTreeOverwritesARowOnceItsReadersHaveEnded(t *testing.T) {
	tree, key, row := rows.Memory{}.NewTree(), []byte("key"), make([]byte, 1000)
	allocations := func() float64 { return testing.AllocsPerRun(10, func() { tree.Set(key, row) }) }
	require.Zero(t, allocations())
	view, err := tree.View()
	require.NoError(t, err)
	require.NotZero(t, allocations())
	require.NoError(t, view.Close())
	for range tree.Range(rows.Span{}) {
		require.NotZero(t, allocations())
		break
	}
	require.Zero(t, allocations())
	require.NotZero(t, testing.AllocsPerRun(10, func() {
		tree.Set(key, row)
		tree.Set(key, row[:1])
	}), "a short row must not keep the memory of a long one")
}
