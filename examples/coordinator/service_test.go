package main

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestPageShowsThisCode(t *testing.T) {
	exampletest.RequirePageShows(t, "../../docs/go/models.md", "service.go", "main.go")
}

func TestServiceIsDeterministic(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: make test-all runs it")
	}
	sim.Check(t, service.New, smtest.Options{
		Command: func(r *rand.Rand) []byte {
			l := lock{Name: fmt.Sprint(r.IntN(3)), Owner: fmt.Sprint(r.IntN(2)), Token: r.Uint64N(20)}
			return [][]byte{
				acquire.Encode(lease{l.Name, l.Owner, r.Uint32N(3)}),
				release.Encode(l),
				put.Encode(change{Key: l.Name, Value: l.Owner}),
				put.Encode(change{Key: l.Name, Lock: l}),
				delivered.Encode(l.Token),
			}[r.IntN(5)]
		},
		Query:              func(r *rand.Rand) []byte { return watch.Encode(cursor{fmt.Sprint(r.IntN(3)), r.Uint64N(9)}) },
		SnapshotsUnchecked: true, // A model's snapshots have no checksum; the server adds one.
	}, sim.Clusters{Runs: 4})
}

func TestLeaseWithoutSecondsLastsTenSeconds(t *testing.T) {
	s := &state{}
	_, err := s.acquire(oarlock.Entry{Index: 1}, lease{Name: "job", Owner: "ada"})
	require.NoError(t, err)
	due, _ := s.Leases.Due("job")
	require.Equal(t, 10*time.Second, time.Duration(due))
}

// goingBack executes commands on a state, which the test replaces with an earlier one. As in a cluster, the index keeps rising.
type goingBack struct {
	*state
	index uint64
}

func (g *goingBack) set(t *testing.T, value string) change {
	g.index++
	made, err := g.put(oarlock.Entry{Index: g.index}, change{Key: "mode", Value: value})
	require.NoError(t, err)
	return made
}

func TestChangeAfterARestoreHasANewNumber(t *testing.T) {
	g := goingBack{state: &state{}}
	lost := g.set(t, "lost")
	g.state = &state{}
	require.Greater(t, g.set(t, "new").Number, lost.Number, "the receiver of the outbox would skip it")
}

func TestWatcherGetsTheValueThatARollbackBringsBack(t *testing.T) {
	g := goingBack{state: &state{}}
	good := g.set(t, "good")
	wrong := g.set(t, "wrong")
	g.Values.Put("mode", good)
	got, err := g.watch(cursor{"mode", wrong.Number})
	require.NoError(t, err)
	require.Equal(t, good, got)
}
