package tables

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// requireIndex requires that an index has exactly the entries of the table's rows, in the table's order for each key.
func requireIndex[I, K comparable, V any](t *testing.T, table *oarlock.Table[K, V], index *oarlock.Index[I, K, V], keysOf func(K, V) []I) {
	want, got := map[I][]K{}, map[I][]K{}
	for k, r := range table.All() {
		for _, in := range keysOf(k, r) {
			if found := want[in]; len(found) == 0 || found[len(found)-1] != k {
				want[in] = append(found, k)
			}
		}
	}
	var some []I
	for in, k := range index.Of(table).All() {
		got[in], some = append(got[in], k), append(some, in)
	}
	require.Equal(t, want, got)
	if len(some) > 0 {
		for _, in := range []I{some[len(some)/2], some[len(some)-1]} {
			require.Equal(t, want[in], slices.Collect(index.Find(table, in)))
		}
	}
}

type wordList struct{ Rows oarlock.Table[int, string] }

func wordOf(_ int, word string) []string { return []string{word} }

var byWord = oarlock.NewIndex(wordOf)

func (s *wordList) keepIndexes()                { s.Rows = oarlock.Indexed(byWord) }
func (s *wordList) requireIndexes(t *testing.T) { requireIndex(t, &s.Rows, byWord, wordOf) }

func TestIndexIsInNoSchemaSnapshotOrHash(t *testing.T) {
	with, without := newMachine[wordList](indexedProgram), newMachine[wordList]()
	for _, m := range []*machine[*wordList]{with, without} {
		require.NoError(t, m.write(func(s *wordList) { s.Rows.Put(1, "one") }))
		m.requireIndexes(t)
	}
	require.Equal(t, without.Schema(), with.Schema())
	require.Equal(t, without.save(t), with.save(t))
	require.Equal(t, without.StateHash(), with.StateHash())

	require.Empty(t, with.Inspect().Advice)
	require.Regexp(t, `the index of state.Rows that is declared at indexes_test.go:\d+ is slow.*oarlock.Indexed`, without.Inspect().Advice)
	require.Empty(t, without.Inspect().CallProblems)
}

func TestIndexWorksWithoutAModel(t *testing.T) {
	for _, table := range []oarlock.Table[int, string]{{}, oarlock.Indexed(byWord)} {
		table.Put(1, "a")
		table.Put(-1, "a")
		require.Equal(t, []int{-1, 1}, slices.Collect(byWord.Find(&table, "a")))
	}
	faulty := oarlock.Indexed(oarlock.NewIndex(func(int, string) []int { panic("mistake") }))
	require.Contains(t, panicOf(func() { faulty.Put(1, "a") }), "its function has panicked: mistake")
}

func TestMisuseOfAnIndexOrARangeNamesTheCause(t *testing.T) {
	require.Contains(t, panicOf(func() { oarlock.NewIndex(func(int, int) []complex64 { return nil }) }), "the index's key is a complex64")
	require.Contains(t, panicOf(func() { oarlock.NewIndex[int, int, int](nil) }), "the function is nil")
	require.Contains(t, panicOf(func() { new(plant).Jobs.Prefix(pair{}, 3) }), "got 3 fields, but a key of the type tables.pair has 2")
	require.Contains(t, panicOf(func() { new(plant).Jobs.StartsWith(pair{}, 3) }), "StartsWith: got 3 fields, but")
	for _, fields := range []int{0, 2} {
		require.Contains(t, panicOf(func() { new(plant).Jobs.StartsWith(pair{}, fields) }), "do not end with a string; use Prefix")
	}
}

func TestKeyOfAnIndexHasNoLimit(t *testing.T) {
	long := strings.Repeat("x", 200<<10)
	for _, declared := range []trait{plainProgram, indexedProgram} {
		m := newMachine[wordList](declared)
		m.start(t, openDisk(t, vfs.NewMem()), m.Schema())
		require.NoError(t, m.write(func(s *wordList) {
			for n, word := range []string{long, long + "y", long} {
				s.Rows.Put(n, word)
			}
			require.Equal(t, []int{0, 2}, slices.Collect(byWord.Find(&s.Rows, long)))
			require.Equal(t, []int{1}, slices.Collect(byWord.Find(&s.Rows, long+"y")))
			for shortened, n := range byWord.Of(&s.Rows).All() {
				require.Len(t, shortened, 64<<10)
				require.Contains(t, slices.Collect(byWord.Find(&s.Rows, shortened)), n)
			}
		}))
	}
}

func TestRestoreBuildsAnIndexOnDiskFromSeveralSortedRuns(t *testing.T) {
	slowtest.Mark(t)
	const count = 700 // The entries have 41 MiB.
	source, padding := newMachine[wordList](), strings.Repeat("x", 60<<10)
	require.NoError(t, source.write(func(s *wordList) {
		for n := range count {
			s.Rows.Put(n, strconv.Itoa(n*7919%100)+padding)
		}
	}))
	m := newMachine[wordList](indexedProgram)
	m.SetRowStore(openDisk(t, vfs.NewMem()))
	require.NoError(t, m.load(source.save(t), m.Schema()))
	require.NoError(t, m.write(func(s *wordList) { s.Rows.Delete(5) }))
	require.NoError(t, m.CheckIndexes())
}

// wordModel stores words, and keeps an index with the given function.
func wordModel(keysOf func(int, string) []string) *oarlock.Model[*wordList, [2]int, int] {
	return oarlock.NewModel(&wordList{oarlock.Indexed(oarlock.NewIndex(keysOf))}, func(s *wordList, _ oarlock.Entry, c [2]int) (int, error) {
		s.Rows.Put(c[0], strconv.Itoa(c[1]))
		return s.Rows.Len(), nil
	})
}

func TestStatusSmtestAndSimReportAFaultyIndexFunction(t *testing.T) {
	slowtest.Mark(t)
	for fault, keysOf := range map[string]func(int, string) []string{
		"its function has panicked":   func(_ int, word string) []string { return []string{word[:5]} },
		"other keys for the same row": func(int, string) []string { return []string{fmt.Sprint(rand.Uint64())} },
	} {
		model := wordModel(keysOf)
		m := model.New().(modelMachine)
		for n := range 2 {
			reason, err := m.Refusal(m.Apply(oarlock.Entry{Command: model.Encode([2]int{1, n})}))
			require.NoError(t, err)
			require.Empty(t, reason, "an index refuses no write")
		}
		require.Contains(t, fmt.Sprint(m.Inspect().CallProblems), fault)

		// No row is written twice, so only a second derivation finds the impure function.
		options := smtest.Options{Command: func(r *rand.Rand) []byte { return model.Encode([2]int{r.Int(), 1}) }}
		alone, err := smtest.Check(model.New, options)
		require.NoError(t, err)
		require.ErrorContains(t, alone.Err(), fault)
		inClusters, err := sim.CheckClusters(model.New, options, sim.Clusters{ShrinkRuns: -1})
		require.NoError(t, err)
		require.ErrorContains(t, inClusters.Err(), fault)
	}
}

func TestTableIsActiveFromItsSchemaOn(t *testing.T) {
	m := newMachine[fullState]()
	m.start(t, rows.Memory{}, newMachine[narrowState]().Schema())
	require.NoError(t, m.read(func(s *fullState) { require.Equal(t, []bool{true, false}, []bool{s.Main.Active(), s.Side.Active()}) }))
	require.NoError(t, m.ChangeSchema(m.Schema()))
	require.NoError(t, m.read(func(s *fullState) { require.True(t, s.Side.Active()) }))
}

// A replay or a rollback can pass the removal of a field that the program has added again.
func TestIndexForgetsAFieldThatAnActivationRemoves(t *testing.T) {
	m := newMachine[fullState](indexedProgram)
	require.NoError(t, m.write(func(s *fullState) { s.Main.Put(key{}, row{Ratio: 1}) }))
	require.NoError(t, m.ChangeSchema(newMachine[narrowState]().Schema()))
	m.requireIndexes(t)
}

// One activation may both remove and add fields. The random histories seldom pass one with a program that has both kinds.
func TestIndexesFollowAnActivationBetweenAnyTwoReleases(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, own := range releases {
		for _, from := range releases {
			for _, to := range releases {
				m, schema := own(indexedProgram), from().Schema()
				m.start(t, rows.Memory{}, schema)
				active := pathsOf(schema, schema)
				require.NoError(t, m.write(func(all tables) {
					for range 8 {
						if name := pick(r, "Main", "Side"); all[name] != nil && active["state."+name] {
							all[name].Put(randomKey(r), randomRow(r))
						}
					}
				}))
				require.NoError(t, m.ChangeSchema(to().Schema()))
				m.requireIndexes(t)
			}
		}
	}
}

func TestIndexFunctionThatChangesItsRowChangesNoOtherIndex(t *testing.T) {
	type lists struct{ First, Second []string }
	type withMap struct {
		Lists  lists
		Counts map[string]int
	}
	requireUnchanged(t, lists{[]string{"b", "a"}, []string{"c"}}, func(row lists) [][]string { return [][]string{row.First, row.Second} })
	requireUnchanged(t, withMap{Lists: lists{Second: []string{"b", "a", "c"}}}, func(row withMap) [][]string { return [][]string{row.Lists.Second} })
}

// requireUnchanged needs a row whose lists have the letters b, a and c.
func requireUnchanged[V any](t *testing.T, row V, listsOf func(V) [][]string) {
	erasing := oarlock.NewIndex(func(_ int, row V) []string {
		for _, list := range listsOf(row) {
			clear(list)
		}
		return nil
	})
	joined := oarlock.NewIndex(func(_ int, row V) []string { return []string{strings.Join(slices.Concat(listsOf(row)...), "")} })
	table := oarlock.Indexed(erasing, joined)
	table.Put(1, row)
	require.Equal(t, []int{1}, slices.Collect(joined.Find(&table, "bac")))
}
