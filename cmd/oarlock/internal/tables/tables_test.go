package tables

import (
	"cmp"
	"context"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

type (
	visitKey struct {
		Name string
		Day  int
	}
	state struct{ Visits oarlock.Table[visitKey, int] }
	// A storedKey is a key in one shard.
	storedKey struct {
		visitKey
		shard int
	}
)

var model = oarlock.ModelOf(new(state))

func randomKey(random *rand.Rand) visitKey {
	return visitKey{[]string{"", "a", "a\x00", "ab", "b", `"b"`}[random.IntN(6)], random.IntN(30) - 15}
}

// randomShards returns the keys in the order of a scan. Each row has the number of its shard.
func randomShards(random *rand.Rand) (groups []Source, all []storedKey) {
	for shard := range 1 + random.IntN(4) {
		machine := model.NewWith(func(s *state) {
			for range random.IntN(3) * 40 {
				s.Visits.Put(randomKey(random), shard)
			}
			for key := range s.Visits.All() {
				all = append(all, storedKey{key, shard})
			}
		})
		groups = append(groups, func(_ context.Context, r wire.RowsRequest) (wire.ClientRows, error) {
			return machine.(apply.Reporter).Rows(r)
		})
	}
	slices.SortFunc(all, func(a, b storedKey) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), a.Day-b.Day, a.shard-b.shard)
	})
	return groups, all
}

func jsonOf(t *testing.T, parts ...any) string {
	text, err := json.Marshal(append([]any{}, parts...))
	require.NoError(t, err)
	return string(text)
}

// randomBound returns the first parts of a key, and a function that compares a key with them.
func randomBound(t *testing.T, random *rand.Rand) (word *string, compare func(storedKey) int) {
	switch bound := randomKey(random); random.IntN(9) {
	case 0:
		return new("[]"), func(storedKey) int { return 0 }
	case 1, 2, 3, 4:
		return new(jsonOf(t, bound.Name)), func(k storedKey) int { return cmp.Compare(k.Name, bound.Name) }
	default:
		return new(jsonOf(t, bound.Name, bound.Day)), func(k storedKey) int { return cmp.Or(cmp.Compare(k.Name, bound.Name), k.Day-bound.Day) }
	}
}

// randomSelection returns a selection, and the keys that it has.
func randomSelection(t *testing.T, random *rand.Rand, all []storedKey) (s Selection, want []storedKey) {
	want = slices.Clone(all)
	choose := func(drops func(order int) bool) *string {
		if random.IntN(4) > 0 {
			return nil
		}
		word, compare := randomBound(t, random)
		want = slices.DeleteFunc(want, func(k storedKey) bool { return drops(compare(k)) })
		return word
	}
	s.From = choose(func(order int) bool { return order < 0 })
	s.After = choose(func(order int) bool { return order <= 0 })
	s.To = choose(func(order int) bool { return order >= 0 })
	if word := choose(func(order int) bool { return order != 0 }); word != nil {
		s.Key = []string{*word}
	}
	if prefix := randomKey(random).Name; random.IntN(4) == 0 {
		s.Prefix = new(jsonOf(t, prefix))
		want = slices.DeleteFunc(want, func(k storedKey) bool { return !strings.HasPrefix(k.Name, prefix) })
	}
	return s, want
}

func TestPagesOfAnySelectionHaveEachRowOfEachShardOnce(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 300 {
		groups, all := randomShards(random)
		sizes, err := Sizes(t.Context(), groups)
		require.NoError(t, err)
		require.EqualValues(t, len(all), sizes[0].Rows)
		table, err := Describe(t.Context(), groups, "Visits")
		require.NoError(t, err)
		selection, want := randomSelection(t, random, all)
		limit := random.Uint64N(70)
		for more := true; more; {
			span := wire.RowsRequest{Table: "Visits", Limit: limit}
			_, err := selection.Narrow(table, &span)
			require.NoError(t, err)
			var visited uint64
			more, err = Scan(t.Context(), groups, span, func(row Row) error {
				require.NotEmpty(t, want, "%s is not selected", row.Key)
				require.JSONEq(t, jsonOf(t, want[0].Name, want[0].Day), row.Key)
				require.Equal(t, Row{want[0].shard, row.Key, strconv.Itoa(want[0].shard)}, row)
				want, selection.After, visited = want[1:], &row.Key, visited+1
				return nil
			})
			require.NoError(t, err)
			require.Equal(t, len(want) > 0, more)
			require.True(t, limit == 0 || visited < limit+uint64(len(groups)), "%d rows for the limit %d", visited, limit)
			require.True(t, !more || visited >= limit, "%d rows for the limit %d", visited, limit)
		}
	}
}

func TestMissingTableNamesTheOthers(t *testing.T) {
	groups, _ := randomShards(rand.New(rand.NewPCG(1, 2)))
	_, err := Describe(t.Context(), groups, "visits")
	require.EqualError(t, err, `there is no active table "visits"; the tables are ["Visits"]`)
}
