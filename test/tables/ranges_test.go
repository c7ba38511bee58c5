package tables

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// A rangeCase describes a range by positions in a list of ascending keys.
type rangeCase struct {
	prefix, fields int
	startsWith     bool // in place of Prefix
	backward       bool
	first          int // -1 for All
}

// rangeCases returns all ranges of a number of keys that have the types of the given fields.
func rangeCases(keys int, sample []any) (cases []rangeCase) {
	for prefix := range keys {
		for fields := range len(sample) + 1 {
			for first := -1; first < keys; first++ {
				for _, backward := range []bool{false, true} {
					cases = append(cases, rangeCase{prefix, fields, false, backward, first})
					if fields > 0 && reflect.TypeOf(sample[fields-1]).Kind() == reflect.String {
						cases = append(cases, rangeCase{prefix, fields, true, backward, first})
					}
				}
			}
		}
	}
	return cases
}

// fieldsOf returns the parts of a key that Prefix counts.
func fieldsOf(key any) (fields []any) {
	v := reflect.ValueOf(key)
	if v.Kind() != reflect.Struct || !v.Field(0).CanInterface() { // A time has one part.
		return []any{key}
	}
	for _, field := range v.Fields() {
		fields = append(fields, field.Interface())
	}
	return fields
}

// selects reports whether the fields of a key match those of the range's prefix.
func (c rangeCase) selects(key, prefix []any) bool {
	for i := range c.fields {
		matches := key[i] == prefix[i] || isNaN(key[i]) && isNaN(prefix[i])
		if c.startsWith && i == c.fields-1 {
			matches = strings.HasPrefix(key[i].(string), prefix[i].(string))
		}
		if !matches {
			return false
		}
	}
	return true
}

func isString[K any]() bool { return reflect.TypeFor[K]().Kind() == reflect.String }

func isNaN(field any) bool {
	v := reflect.ValueOf(field)
	return v.CanFloat() && math.IsNaN(v.Float())
}

// positionsIn is the oracle. It returns those of the stored positions that a range yields.
func positionsIn[K comparable](c rangeCase, keys []K, stored []int) (positions []int) {
	for _, i := range stored {
		hasPrefix := c.selects(fieldsOf(keys[i]), fieldsOf(keys[c.prefix]))
		isSkipped := c.first >= 0 && (c.backward && i > c.first || !c.backward && i < c.first)
		if hasPrefix && !isSkipped {
			positions = append(positions, i)
		}
	}
	if c.backward {
		slices.Reverse(positions)
	}
	return positions
}

// requireRanges combines each prefix with each first key and direction. all has the stored keys, with their positions.
// It derives each range from the previous one, and runs the loops only afterwards, so no call may change an earlier range.
func requireRanges[K comparable](t *testing.T, all oarlock.Range[K, int], keys []K, stored []int, isIndex bool) {
	cases := rangeCases(len(keys), fieldsOf(keys[0]))
	if !isIndex && isString[K]() { // Prefix fails there.
		cases = slices.DeleteFunc(cases, func(c rangeCase) bool { return c.fields == 1 && !c.startsWith })
	}
	var loops []iter.Seq2[K, int]
	for _, c := range cases {
		if c.startsWith {
			all = all.StartsWith(keys[c.prefix], c.fields)
		} else {
			all = all.Prefix(keys[c.prefix], c.fields)
		}
		directed := all
		if c.backward {
			directed = all.Backward()
		}
		if c.first < 0 {
			loops = append(loops, directed.All())
		} else {
			loops = append(loops, directed.From(keys[c.first]))
		}
	}
	for n, c := range cases {
		for range loops[n] { // A loop can begin again.
			break
		}
		var got []int
		for _, position := range loops[n] {
			got = append(got, position)
		}
		require.Equal(t, positionsIn(c, keys, stored), got, "a range of %T yields other keys: %+v", keys[0], c)
	}
}

// subsets returns the even positions, the odd ones, and all.
func subsets(count int) (positions [3][]int) {
	for i := range count {
		positions[i%2] = append(positions[i%2], i)
		positions[2] = append(positions[2], i)
	}
	return positions
}

// requireIndexRanges checks a declared and an undeclared index with some ascending keys.
func requireIndexRanges[K comparable](t *testing.T, keys ...K) {
	byKey := oarlock.NewIndex(func(position int, _ bool) []K { return []K{keys[position]} })
	for _, stored := range subsets(len(keys)) {
		for _, table := range []oarlock.Table[int, bool]{{}, oarlock.Indexed(byKey)} {
			for _, i := range stored {
				table.Put(i, true)
			}
			requireRanges(t, byKey.Of(&table), keys, stored, true)
		}
	}
}

// requireAllRanges checks a table and its indexes with some ascending keys.
func requireAllRanges[K comparable](t *testing.T, keys ...K) {
	for _, stored := range subsets(len(keys)) {
		var table oarlock.Table[K, int]
		for _, i := range stored {
			table.Put(keys[i], i)
		}
		requireRanges(t, table.Prefix(keys[0], 0), keys, stored, false)
	}
	requireIndexRanges(t, keys...)
}

func TestEachPrefixCombinesWithEachFirstKeyAndDirection(t *testing.T) {
	type numbers struct{ A, B uint64 }
	const top = math.MaxUint64 // No key follows its bytes.
	requireAllRanges(t, numbers{0, 0}, numbers{0, top}, numbers{255, 0}, numbers{255, top}, numbers{256, 0}, numbers{top, 0}, numbers{top, top})
	requireAllRanges(t, pair{"", math.MinInt64}, pair{"", math.MaxInt64}, pair{"\x00", -1}, pair{"a", -1}, pair{"a", 0}, pair{"a\x00", 0})
}

func TestRangesOfAnIndexFindTheStringsThatItShortens(t *testing.T) {
	long := strings.Repeat("x", 64<<10)
	requireIndexRanges(t, long, "y"+long, "z")
	requireIndexRanges(t, pair{"a" + long, 0}, pair{"a" + long, 1}, pair{"b", 0})
}

func TestStartsWithFindsAShortenedStringByTheBeginningThatTheIndexKeeps(t *testing.T) {
	const keptBytes = 65_504
	long := strings.Repeat("x", 70_000)
	for _, table := range []oarlock.Table[int, string]{{}, oarlock.Indexed(byWord)} {
		table.Put(1, long)
		table.Put(2, long[:keptBytes-1])
		require.Equal(t, []int{1}, slices.Collect(maps.Values(maps.Collect(byWord.Of(&table).StartsWith(long[:keptBytes], 1).All()))))
	}
}

func TestTableStartsWithAText(t *testing.T) {
	var table oarlock.Table[string, int]
	for i, key := range []string{"jobs", "jobs/", "jobs/1", "jobs0"} {
		table.Put(key, i)
	}
	require.Equal(t, map[string]int{"jobs/": 1, "jobs/1": 2}, maps.Collect(table.StartsWith("jobs/", 1).All()))
}

type mixedKey struct {
	Done  bool
	Path  string
	Score float64
	Name  string
	Share float32
}

func compareMixed(a, b mixedKey) int {
	number := map[bool]int{true: 1}
	return cmp.Or(number[a.Done]-number[b.Done], cmp.Compare(a.Path, b.Path), cmp.Compare(a.Score, b.Score),
		cmp.Compare(a.Name, b.Name), cmp.Compare(a.Share, b.Share))
}

// randomMixed changes one field, so that keys share their first fields and the beginnings of their strings.
func randomMixed(r *rand.Rand, k mixedKey) mixedKey {
	letter := pick(r, "\x00", "\x01", "\xff", "a")
	number := pick(r, math.NaN(), -math.NaN(), 0, math.Copysign(0, -1), math.Inf(1), math.Inf(-1), r.NormFloat64(), math.Float64frombits(r.Uint64()))
	switch r.IntN(7) {
	case 0:
		k.Done = !k.Done
	case 1, 2:
		k.Path = k.Path[r.IntN(4)/3*len(k.Path):] + letter
	case 3:
		k.Score = number
	case 4, 5:
		k.Name = k.Name[r.IntN(4)/3*len(k.Name):] + letter
	default:
		k.Share = float32(number)
	}
	return k
}

func TestRangesOfRandomKeysEqualASortedList(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	var k mixedKey
	for range 6 {
		keys := make([]mixedKey, 6)
		for i := range keys {
			k = randomMixed(r, k)
			keys[i] = k
		}
		slices.SortFunc(keys, compareMixed)
		requireAllRanges(t, slices.CompactFunc(keys, func(a, b mixedKey) bool { return compareMixed(a, b) == 0 })...)
	}
}
