package oarlock

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

func TestUsageFollowsRandomCommandsTheirUndoAndRestores(t *testing.T) {
	type state struct{ Notes Table[int, string] }
	type change struct {
		Key, Size int
		Fails     bool
	}
	model := ModelOf(new(state))
	commands := map[string]*Command[*state, change, int]{}
	for name, edit := range map[string]func(*state, change){
		"clear":  func(s *state, _ change) { s.Notes.Clear() },
		"delete": func(s *state, c change) { s.Notes.Delete(c.Key) },
		"put":    func(s *state, c change) { s.Notes.Put(c.Key, strings.Repeat("x", c.Size)) },
	} {
		commands[name] = NewCommand(model, name, func(s *state, _ Entry, c change) (int, error) {
			edit(s, c)
			if c.Fails {
				return 0, errors.New("no")
			}
			return 0, nil
		})
	}
	machine, random := model.New(), rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	want := []wire.CommandUsage{{Name: "clear"}, {Name: "delete"}, {Name: "put"}}
	for range 2000 {
		chosen, c := &want[min(random.IntN(12), 2)], change{random.IntN(20), random.IntN(300), random.IntN(3) == 0}
		machine.Apply(Entry{Command: commands[chosen.Name].Encode(c)})
		if c.Fails {
			chosen.Refused++
		} else {
			chosen.Executed++
		}
		machine.Apply(Entry{Command: []byte("\xc1\xa5other\x01")})
		if random.IntN(50) == 0 {
			snapshot, err := machine.Snapshot()
			require.NoError(t, err)
			var data bytes.Buffer
			_, err = snapshot.WriteTo(&data)
			require.NoError(t, errors.Join(err, snapshot.Close(), machine.Restore(&data)))
		}
		page, err := machine.(apply.Reporter).Rows(wire.RowsRequest{Table: "Notes", Limit: 100})
		require.NoError(t, err)
		size := len(bytes.Join(page.Keys, nil)) + len(bytes.Join(page.Rows, nil))
		got, err := machine.(apply.Reporter).Usage()
		require.NoError(t, err)
		for i := range got.Commands {
			got.Commands[i].Nanos = 0
		}
		require.Equal(t, wire.Usage{Commands: want, Tables: []wire.TableSize{{Name: "Notes", Rows: uint64(len(page.Rows)), Bytes: uint64(size)}}}, got)
	}
}

func TestQuarantinedReplicaShowsNoRows(t *testing.T) {
	type state struct{ Notes Table[int, string] }
	applier := apply.New(t.Context(), apply.Config{Group: 1, Machine: ModelOf(new(state)).New()})
	page, err := applier.Rows(wire.RowsRequest{})
	require.NoError(t, err)
	require.Equal(t, wire.RowsOfGo, page.Format)
	applier.Refuse(wire.ErrQuarantined)
	_, err = applier.Rows(wire.RowsRequest{})
	require.ErrorIs(t, err, wire.ErrQuarantined)
}

func TestSamplesEstimateTheTimeOfQuickAndSlowCalls(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	var u commandUsage
	var total time.Duration
	for range 2_000_000 {
		took := time.Microsecond
		if random.IntN(5) == 0 {
			took = time.Millisecond
		}
		total += took
		if u.untimed > 0 {
			u.untimed--
		} else {
			u.addSample(took)
		}
	}
	require.InEpsilon(t, float64(total), float64(u.took), 0.1)
}

// BenchmarkCommandUsage measures all that the metrics add to a command.
func BenchmarkCommandUsage(b *testing.B) {
	usage, answer := make([]commandUsage, 2), []byte("\x92\xa0\x01")
	for b.Loop() {
		usage[1].end(usage[1].begin(), answer)
	}
}
