package tables

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

// A board has cards, each of which lies at some positions.
type board struct{ Cards oarlock.Table[int, []int] }

var byPosition = oarlock.NewIndex(func(_ int, positions []int) []int { return positions })

func (b *board) keepIndexes() { b.Cards = oarlock.Indexed(byPosition) }

type placement struct{ position, card int }

func comparePlacements(a, b placement) int { return cmp.Or(a.position-b.position, a.card-b.card) }

// A shuffle is a loop over the index whose body changes random cards. Its oracle is a map.
type shuffle struct {
	r        *rand.Rand
	board    *board
	cards    map[int][]int
	first    int
	backward bool
}

const cardCount, positionCount = 6, 10

func (s *shuffle) change(card int) {
	if s.r.IntN(5) == 0 {
		s.board.Cards.Delete(card)
		delete(s.cards, card)
		return
	}
	s.cards[card] = s.r.Perm(positionCount)[:pick(s.r, 0, 1, 1, 1, 2, 3)]
	s.board.Cards.Put(card, s.cards[card])
}

func (s *shuffle) inRange() map[placement]bool {
	found := map[placement]bool{}
	for card, positions := range s.cards {
		for _, position := range positions {
			if position == s.first || s.backward == (position < s.first) {
				found[placement{position, card}] = true
			}
		}
	}
	return found
}

func countByCard(placements []placement) map[int]int {
	counts := map[int]int{}
	for _, p := range placements {
		counts[p.card]++
	}
	return counts
}

func (s *shuffle) run(t *testing.T) (yielded []placement) {
	s.board.Cards.Clear()
	for card := range cardCount {
		s.change(card)
	}
	unmoved := s.inRange()
	turns := countByCard(slices.Collect(maps.Keys(unmoved)))
	staying, all := maps.Clone(turns), byPosition.Of(&s.board.Cards)
	if s.backward {
		all = all.Backward()
	}
	for position, card := range all.From(s.first) {
		p := placement{position, card}
		require.Contains(t, s.inRange(), p, "the entry is not current")
		require.NotContains(t, yielded, p, "the entry comes twice")
		yielded = append(yielded, p)
		for range s.r.IntN(3) {
			s.change(s.r.IntN(cardCount + 1))
		}
		now := s.inRange()
		counts := countByCard(slices.Collect(maps.Keys(now)))
		maps.DeleteFunc(unmoved, func(p placement, _ bool) bool { return !now[p] })
		maps.DeleteFunc(staying, func(card, _ int) bool { return counts[card] == 0 })
	}
	for card, count := range countByCard(yielded) {
		require.LessOrEqual(t, count, turns[card], "card %d comes more often than it had entries", card)
		delete(staying, card)
	}
	require.Empty(t, staying, "the loop has missed cards that never left its range")
	got := slices.DeleteFunc(slices.Clone(yielded), func(p placement) bool { return !unmoved[p] })
	if s.backward {
		slices.Reverse(got)
	}
	require.True(t, slices.Equal(slices.SortedFunc(maps.Keys(unmoved), comparePlacements), got), "the unmoved entries are %v", got)
	return yielded
}

func TestLoopOverAnIndexYieldsCurrentEntriesOnceAndMissesNoMovedRow(t *testing.T) {
	e := newEnvironment(t, rand.New(rand.NewPCG(testcluster.Seed(t), 0)))
	var replicas []*machine[*board]
	for _, trait := range []trait{plainProgram, indexedProgram, indexedProgram} {
		m := newMachine[board](trait)
		m.level = wire.LevelMax
		m.start(t, e.randomStore(), m.Schema())
		replicas = append(replicas, m)
	}
	for range 500 {
		seed := e.r.Uint64()
		var results [][]placement
		for _, m := range replicas {
			r := rand.New(rand.NewPCG(seed, 0))
			require.NoError(t, m.write(func(b *board) {
				s := shuffle{r, b, map[int][]int{}, r.IntN(positionCount), r.IntN(2) == 0}
				results = append(results, s.run(t))
			}))
			require.Equal(t, results[0], results[len(results)-1], "the result depends on the declaration or the store")
		}
	}
	for _, m := range replicas {
		require.NoError(t, m.Close())
	}
}

func TestRowThatALoopMovesAheadComesAtItsNewPlace(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*board)
		want   []placement
	}{
		"ahead":   {func(b *board) { b.Cards.Put(2, []int{35}) }, []placement{{10, 1}, {30, 3}, {35, 2}, {40, 4}}},
		"back":    {func(b *board) { b.Cards.Put(3, []int{5}) }, []placement{{10, 1}, {20, 2}, {5, 3}, {40, 4}}},
		"its own": {func(b *board) { b.Cards.Put(1, []int{50}) }, []placement{{10, 1}, {20, 2}, {30, 3}, {40, 4}}},
		"cleared": {func(b *board) { b.Cards.Clear() }, []placement{{10, 1}}},
	} {
		var b board
		b.keepIndexes()
		for card := 1; card <= 4; card++ {
			b.Cards.Put(card, []int{10 * card})
		}
		var got []placement
		for position, card := range byPosition.Of(&b.Cards).All() {
			got = append(got, placement{position, card})
			c.change(&b)
		}
		require.Equal(t, c.want, got, name)
	}
}

func TestPrefixOfAWholeStringKeyFailsFromLevel3(t *testing.T) {
	type (
		path  string
		files struct{ Sizes oarlock.Table[path, int] }
	)
	const advice = "use StartsWith"
	list := func(f *files) { f.Sizes.Prefix("a/", 1) }
	for _, level := range []uint64{2, wire.LevelMax} {
		m := newMachine[files]()
		m.level = level
		m.start(t, rows.Memory{}, m.Schema())
		require.NoError(t, m.write(func(f *files) { f.Sizes.Prefix("a/", 0) }))
		for _, err := range []error{m.read(list), m.write(list)} {
			if level == 2 {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, advice)
				require.Contains(t, m.Inspect().CallProblems[0], advice)
			}
		}
		require.NoError(t, m.Close())
	}
	require.Contains(t, fmt.Sprint(panicOf(func() { list(new(files)) })), advice)

	// The previous program, which lacks the table, completes the same command.
	inactive := newMachine[files]()
	inactive.level = wire.LevelMax
	inactive.start(t, rows.Memory{}, newMachine[struct{}]().Schema())
	require.NoError(t, inactive.write(list))
}
