package pebblestate

import (
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
)

// BenchmarkTransaction measures transactions whose commands overwrite 100 bytes each. One command shows the fixed cost.
func BenchmarkTransaction(b *testing.B) {
	for _, commands := range []int{1, 64} {
		b.Run(fmt.Sprint(commands, " commands"), func(b *testing.B) {
			value, options := make([]byte, 100), testOptions(nil)
			options.memtableBytes, options.CacheBytes = 0, 0
			options.Apply = func(tx *Tx, e statemachine.Entry) []byte {
				tx.Set(binary.BigEndian.AppendUint64(nil, e.Index*7919%10000), value)
				return nil
			}
			m, err := Open(b.TempDir(), options)
			require.NoError(b, err)
			entries, results := make([]statemachine.Entry, commands), make([][]byte, commands)
			position := func() []statemachine.Record { return []statemachine.Record{{Key: []byte{'a'}, Value: value}} }
			for index := uint64(0); b.Loop(); {
				for i := range entries {
					index++
					entries[i].Index = index
				}
				if err := m.ApplyDurable(entries, results, index, position); err != nil {
					b.Fatal(err)
				}
			}
			require.NoError(b, m.Close())
		})
	}
}
