package kv

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
)

// A snapshot shares tree nodes with the live state. The commands below split, merge and overwrite those nodes while
// other goroutines write the snapshots out, so a node that is changed in place shows as wrong bytes or as a data race.
func TestSnapshotsAreUnaffectedByConcurrentCommands(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	m, model := New(), map[string][]byte{}
	var readers sync.WaitGroup
	defer readers.Wait()
	for round := range 24 {
		deletePercent := []int{10, 50, 90}[round/4%3] // The tree grows, stays level and shrinks in turn.
		for i := range 1000 {
			key := fmt.Appendf(nil, "%04d", r.IntN(3000))
			if r.IntN(100) < deletePercent {
				m.Apply(statemachine.Entry{Command: Delete(key)})
				delete(model, string(key))
				continue
			}
			model[string(key)] = fmt.Append(nil, round, i)
			m.Apply(statemachine.Entry{Command: Put(key, model[string(key)])})
		}
		captured, err := m.Snapshot()
		require.NoError(t, err)
		want := maps.Clone(model)
		readers.Go(func() {
			rebuilt := New()
			for _, key := range slices.Sorted(maps.Keys(want)) {
				rebuilt.Apply(statemachine.Entry{Command: Put([]byte(key), want[key])})
			}
			reference, err := rebuilt.Snapshot()
			assert.NoError(t, err)
			assert.True(t, bytes.Equal(writeAndClose(t, reference), writeAndClose(t, captured)), "round %d", round)
			_, err = m.Query(Count([]byte("1"), []byte("2"))) // Counting a range also reads a clone.
			assert.NoError(t, err)
		})
	}
}

func writeAndClose(t *testing.T, s statemachine.Snapshot) []byte {
	var out bytes.Buffer
	_, err := s.WriteTo(&out)
	assert.NoError(t, err)
	assert.NoError(t, s.Close())
	return out.Bytes()
}
