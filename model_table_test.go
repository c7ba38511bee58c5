package oarlock

import (
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
)

// countedRow counts how often it is decoded.
type countedRow struct{ Text string }

var decodedRows int

func (r countedRow) MarshalBinary() ([]byte, error) { return []byte(r.Text), nil }

func (r *countedRow) UnmarshalBinary(data []byte) error {
	decodedRows++
	r.Text = string(data)
	return nil
}

func keysOfLoop[V any](r Range[Serial, V]) (keys []Serial) {
	for key := range r.All() {
		keys = append(keys, key)
	}
	return keys
}

// requireEnds combines each prefix with each pair of ends. stored has the ascending keys of all.
func requireEnds[V any](t *testing.T, all Range[Serial, V], stored []Serial) {
	number := func(key Serial) uint64 { return key.Index<<8 | key.N }
	ends := append([]Serial{{}, {1, 255}, {2, 1}, {9, 0}}, stored...)
	for _, low := range ends {
		for _, high := range ends {
			for fields := range 2 {
				var want []Serial
				for _, key := range stored {
					if number(key) >= number(low) && number(key) < number(high) && (fields == 0 || key.Index == 2) {
						want = append(want, key)
					}
				}
				r := all.Below(Serial{}).Below(high).Prefix(Serial{Index: 2}, fields).AtLeast(low)
				require.Equal(t, want, keysOfLoop(r))
				before := decodedRows
				require.Equal(t, want, slices.Collect(r.Keys()))
				require.Equal(t, len(want), r.Count())
				slices.Reverse(want)
				require.Equal(t, want, slices.Collect(r.Backward().Keys()))
				require.Equal(t, before, decodedRows, "keys and counts decode no row")
			}
		}
	}
}

func TestRangeWithEndsYieldsAndCountsExactlyItsKeys(t *testing.T) {
	stored := []Serial{{1, 0}, {1, 7}, {2, 0}, {2, 2}, {2, 255}, {3, 0}}
	byKey := NewIndex(func(key Serial, _ countedRow) []Serial { return []Serial{key} })
	table := Indexed(byKey)
	require.Zero(t, table.AtLeast(Serial{}).Count())
	for _, key := range stored {
		table.Put(key, countedRow{"row"})
	}
	require.Equal(t, stored, slices.Collect(table.Keys()))
	require.Equal(t, stored[:2], keysOfLoop(table.Below(stored[2])))
	require.Equal(t, len(stored), table.Backward().Count())
	requireEnds(t, table.AtLeast(Serial{}), stored)
	requireEnds(t, byKey.Of(&table), stored)
}

func TestLoopOverKeysSkipsWhatItHasDeletedOrAdded(t *testing.T) {
	var table Table[Serial, countedRow]
	for i := range uint64(3) {
		table.Put(Serial{Index: i}, countedRow{})
	}
	var seen []Serial
	for key := range table.Keys() {
		seen = append(seen, key)
		table.Delete(Serial{Index: 1})
		table.Put(Serial{Index: 5}, countedRow{})
	}
	require.Equal(t, []Serial{{Index: 0}, {Index: 2}}, seen)
}

func TestSerialDoesNotRepeatAfterTheStateHasGoneBack(t *testing.T) {
	var last Serial
	first := last.Next(Entry{Index: 7})
	backup := last
	ids := []Serial{first, last.Next(Entry{Index: 8}), last.Next(Entry{Index: 8}), last.Next(Entry{Index: 8})}
	last = backup
	ids = append(ids, last.Next(Entry{Index: 9}))
	require.Equal(t, []Serial{{7, 0}, {8, 0}, {8, 1}, {8, 2}, {9, 0}}, ids)
}

func TestReadReturnsTheValueAndTheErrorOfItsFunction(t *testing.T) {
	t.Parallel()
	type state struct{ Sum int }
	model, ctx := ModelOf(&state{Sum: 5}), testcluster.Context(t)
	o := Options{Cluster: t.Name(), ID: 1, Dir: t.TempDir(), Machine: model.New(), Logger: slog.New(slog.DiscardHandler)}
	node, err := Run(ctx, o, Member{ID: 1, Address: testcluster.Address(t)})
	require.NoError(t, err)
	own := errors.New("the function's error")
	read := func(s *state) (int, error) { return s.Sum, own }
	sum, err := Read(ctx, model, node, read)
	require.Equal(t, 5, sum)
	require.Same(t, own, err)

	require.NoError(t, node.Close())
	sum, err = Read(ctx, model, node, read)
	require.Zero(t, sum)
	require.ErrorIs(t, err, ErrClosed)
}
