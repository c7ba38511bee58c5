package main

import (
	"bufio"
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock/internal/testcluster"
)

func valuesOf(state []byte) (string, error) {
	var text strings.Builder
	err := writeValues(bufio.NewReader(bytes.NewReader(state)), &text)
	return text.String(), err
}

func TestStateAsTextHasOneLineForEachValue(t *testing.T) {
	state, err := msgpack.Marshal(struct {
		Accounts map[[2]int][]any
		Empty    []int
		At       time.Time
	}{map[[2]int][]any{{1, 2}: {"a\nb", []byte{0xff}, -0.1, nil}}, []int{}, time.Unix(1, 0)})
	require.NoError(t, err)
	text, err := valuesOf(state)
	require.NoError(t, err)
	require.Equal(t, `state["Accounts"][1, 2][0] = "a\nb"
state["Accounts"][1, 2][1] = "\xff"
state["Accounts"][1, 2][2] = -0.1
state["Accounts"][1, 2][3] = <nil>
state["Empty"] = []
state["At"] = extension -1 "\x00\x00\x00\x01"
`, text)

	others := [][]byte{append(state, 0), {0xc1}, {0xc6, 0x7f, 0xff, 0xff, 0xff}, bytes.Repeat([]byte{0x91}, 1<<20)}
	for cut := range state {
		others = append(others, state[:cut])
	}
	for _, other := range others {
		_, err := valuesOf(other)
		require.ErrorIs(t, err, errOtherFormat, "%.40q", other)
	}
}

func TestChangeOfOneValueChangesOneLineOfTheStateAsText(t *testing.T) {
	seed := testcluster.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	var numbers []*int
	var generate func(depth int) any
	generate = func(depth int) any {
		switch random.IntN(3) * min(depth, 1) {
		case 1:
			return []any{generate(depth - 1), generate(depth - 1)}
		case 2:
			return struct{ A, B any }{generate(depth - 1), generate(depth - 1)}
		}
		number := random.IntN(1 << 20)
		numbers = append(numbers, &number)
		return &number
	}
	for range 200 {
		numbers = nil
		state := generate(6)
		lines := func() []string {
			encoded, err := msgpack.Marshal(state)
			require.NoError(t, err)
			text, err := valuesOf(encoded)
			require.NoError(t, err)
			return strings.Split(strings.TrimSuffix(text, "\n"), "\n")
		}
		want, changed := lines(), random.IntN(len(numbers))
		require.Len(t, want, len(numbers), "seed %d", seed)
		*numbers[changed] = -1
		path, _, _ := strings.Cut(want[changed], " = ")
		want[changed] = path + " = -1"
		require.Equal(t, want, lines(), "seed %d", seed)
	}
}
