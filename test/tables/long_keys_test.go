package tables

import (
	"cmp"
	"fmt"
	"iter"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

// A site has pages with long addresses, and the tags of each.
type site struct {
	Pages oarlock.Table[string, pageTags]
}

// cuttingRepeats makes an index cut the entries of a small row with a long key. Equal keys still give one entry.
const cuttingRepeats = 80

type pageTags struct {
	Tags    []int
	Repeats int
}

var byPageTag = oarlock.NewIndex(func(_ string, p pageTags) []int { return slices.Repeat(p.Tags, p.Repeats) })

func (s *site) keepIndexes() { s.Pages = oarlock.Indexed(byPageTag) }

type taggedPage struct {
	tag     int
	address string
}

// changeAtRandom uses addresses that differ before, at and after the place where an entry cuts them.
func (s *site) changeAtRandom(r *rand.Rand) {
	address := pick(r, "a", "b") + strings.Repeat("/", pick(r, 0, 252, 253, 254, 300, 300)) + pick(r, "", "\x00", "x", "y")
	switch n := r.IntN(40); {
	case n == 0:
		s.Pages.Clear()
	case n < 10:
		s.Pages.Delete(address)
	default:
		s.Pages.Put(address, pageTags{r.Perm(4)[:r.IntN(4)], pick(r, 1, cuttingRepeats)})
	}
}

// loop returns what a loop over the index yields, and the sorted tags of the rows at its start.
func (s *site) loop(isBackward bool, body func()) (got, atStart []taggedPage) {
	for address, page := range s.Pages.All() {
		for _, tag := range page.Tags {
			atStart = append(atStart, taggedPage{tag, address})
		}
	}
	slices.SortFunc(atStart, func(a, b taggedPage) int { return cmp.Or(a.tag-b.tag, strings.Compare(a.address, b.address)) })
	all := byPageTag.Of(&s.Pages)
	if isBackward {
		all = all.Backward()
		slices.Reverse(atStart)
	}
	for tag, address := range all.All() {
		got = append(got, taggedPage{tag, address})
		body()
	}
	return got, atStart
}

func TestIndexYieldsLongKeysWholeAndInOrderWhileTheLoopWrites(t *testing.T) {
	e := newEnvironment(t, rand.New(rand.NewPCG(testcluster.Seed(t), 0)))
	for _, yieldsOldRows := range []bool{true, false} {
		seed := e.r.Uint64()
		var results [][]taggedPage
		for _, trait := range []trait{plainProgram, indexedProgram, indexedProgram} {
			r, m := rand.New(rand.NewPCG(seed, 0)), newMachine[site](trait)
			m.level = wire.LevelMax
			if yieldsOldRows {
				m.level = 2
			}
			m.start(t, e.randomStore(), m.Schema())
			var yielded []taggedPage
			for round := range 30 {
				require.NoError(t, m.write(func(s *site) {
					for range 20 {
						s.changeAtRandom(r)
					}
					got, want := s.loop(r.IntN(2) == 0, func() {})
					require.Equal(t, want, got)
					got, want = s.loop(r.IntN(2) == 0, func() { s.changeAtRandom(r) })
					if yieldsOldRows {
						require.Equal(t, want, got)
					}
					yielded = append(yielded, got...)
				}))
				if round%10 == 0 {
					require.NoError(t, m.load(m.save(t), m.Schema()))
				}
			}
			require.NoError(t, m.CheckIndexes())
			require.NoError(t, m.Close())
			results = append(results, yielded)
			require.Equal(t, results[0], yielded, "the result depends on the declaration or the store")
		}
	}
}

func TestIndexDoesNotCopyALongKeyForEachEntry(t *testing.T) {
	const keyBytes, tagCount = 60_000, 5000
	for _, isDeclared := range []bool{true, false} {
		var s site
		if isDeclared {
			s.keepIndexes()
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		s.Pages.Put(strings.Repeat("/", keyBytes), pageTags{rand.Perm(tagCount), 1})
		for _, address := range byPageTag.Of(&s.Pages).All() {
			require.Len(t, address, keyBytes)
			break
		}
		runtime.ReadMemStats(&after)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(keyBytes*tagCount/10))
	}
}

// A meteredStore counts the keys that loops over its trees visit.
type meteredStore struct {
	rows.Memory
	visited int
}

func (s *meteredStore) NewTree() rows.Tree { return meteredTree{s.Memory.NewTree(), s} }

type meteredTree struct {
	rows.Tree
	store *meteredStore
}

func (t meteredTree) Range(span rows.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, row []byte) bool) {
		t.Tree.Range(span)(func(key, row []byte) bool {
			t.store.visited++
			return yield(key, row)
		})
	}
}

func TestPagesVisitEachEntryOnceIfLongKeysShareTheirBeginning(t *testing.T) {
	const rowCount, tagCount, pageSize = 200, 100, 5
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, folderBytes := range []int{10, 250, 300, 1000} {
		m, store, entries := newMachine[site](indexedProgram), new(meteredStore), 0
		m.start(t, store, m.Schema())
		require.NoError(t, m.write(func(s *site) {
			for i := range rowCount {
				tags := r.Perm(tagCount)[:pick(r, 1, 1, 1, 2, 3, 1+r.IntN(64))]
				s.Pages.Put(fmt.Sprint(strings.Repeat("/", folderBytes), i, strings.Repeat("x", r.IntN(400))), pageTags{tags, 1})
				entries += len(tags)
			}
		}))
		require.NoError(t, m.read(func(s *site) {
			for _, list := range []oarlock.Range[int, string]{byPageTag.Of(&s.Pages), byPageTag.Of(&s.Pages).Backward()} {
				listed, pages := 0, 0
				store.visited = 0
				for cursor := ""; cursor != "" || pages == 0; pages++ {
					page, err := s.Pages.Page(list, cursor, pageSize)
					require.NoError(t, err)
					listed, cursor = listed+len(page.Rows), page.Next
				}
				require.Equal(t, entries, listed)
				require.LessOrEqual(t, store.visited, entries+pages)
			}
		}))
	}
}
