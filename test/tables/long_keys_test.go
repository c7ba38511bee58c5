package tables

import (
	"cmp"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

// A site has pages with long addresses, and the tags of each.
type site struct{ Pages oarlock.Table[string, []int] }

var byPageTag = oarlock.NewIndex(func(_ string, tags []int) []int { return tags })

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
		s.Pages.Put(address, r.Perm(4)[:r.IntN(4)])
	}
}

// loop returns what a loop over the index yields, and the sorted tags of the rows at its start.
func (s *site) loop(isBackward bool, body func()) (got, atStart []taggedPage) {
	for address, tags := range s.Pages.All() {
		for _, tag := range tags {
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
		s.Pages.Put(strings.Repeat("/", keyBytes), rand.Perm(tagCount))
		for _, address := range byPageTag.Of(&s.Pages).All() {
			require.Len(t, address, keyBytes)
			break
		}
		runtime.ReadMemStats(&after)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(keyBytes*tagCount/10))
	}
}
