package tables

import (
	"iter"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// A rangeCase describes a range by positions in a list of ascending keys.
type rangeCase struct {
	prefix, fields int
	backward       bool
	first          int // -1 for All
}

func rangeCases(keys, fieldsMax int) (cases []rangeCase) {
	for prefix := range keys {
		for fields := range fieldsMax + 1 {
			for first := -1; first < keys; first++ {
				cases = append(cases, rangeCase{prefix, fields, false, first}, rangeCase{prefix, fields, true, first})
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

// positionsIn is the oracle. It returns those of the stored positions that a range yields.
func positionsIn[K comparable](c rangeCase, keys []K, stored []int) (positions []int) {
	for _, i := range stored {
		hasPrefix := slices.Equal(fieldsOf(keys[i])[:c.fields], fieldsOf(keys[c.prefix])[:c.fields])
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
func requireRanges[K comparable](t *testing.T, all oarlock.Range[K, int], keys []K, stored []int) {
	cases := rangeCases(len(keys), len(fieldsOf(keys[0])))
	var loops []iter.Seq2[K, int]
	for _, c := range cases {
		all = all.Prefix(keys[c.prefix], c.fields)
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
			requireRanges(t, byKey.Of(&table), keys, stored)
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
		requireRanges(t, table.Prefix(keys[0], 0), keys, stored)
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
