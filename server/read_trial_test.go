package server_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

func queryWithin(limit time.Duration, k *client.Client, q string) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return errorOf(k.Query(ctx, []byte(q)))
}

// A query hangs on the first server that runs it, or on every server. In the first case its client must get an answer
// soon. In the second it may block only two servers.
func TestRandomHungQueriesGetOneTrial(t *testing.T) {
	seed := testcluster.Seed(t)
	for run := range uint64(48) {
		r := rand.New(rand.NewPCG(seed, run))
		servers, from := 3+2*r.IntN(2), client.ReadFrom(r.IntN(2))
		takes := []time.Duration{0, time.Hour, 300 * time.Millisecond}[run%3]
		limit := 3*electionTimeoutMax + 5*takes
		var faults memnet.Faults
		if r.IntN(2) == 0 {
			faults = memnet.Faults{Loss: 0.03, Duplicate: 0.3, Reorder: 0.3, DelayMax: 5 * time.Millisecond}
			limit += 30 * electionTimeoutMax
		}
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			if run >= 3 || takes == time.Hour {
				slowtest.Mark(t)
			}
			t.Logf("%d servers, ReadFrom %d, later runs take %v, %+v", servers, from, takes, faults)
			inBubble(t, func(t *testing.T) {
				w := startSlowWorld(t, slices.Repeat([]time.Duration{takes}, servers), 0, 200*time.Millisecond)
				k := w.connect(client.Options{ReadFrom: from, Seed: r.Uint64()})
				require.NoError(t, w.net.SetFaults(faults))
				w.firstHangs.Store(true)
				w.method.Store(new("Query slow"))
				if takes == time.Hour {
					require.ErrorIs(t, queryWithin(400*electionTimeoutMax, k, "slow"), context.DeadlineExceeded)
					require.EqualValues(t, 2, w.runs.Load(), "the query and its trial")
				} else {
					require.NoError(t, queryWithin(limit, k, "slow"))
					require.EqualValues(t, 3, w.runs.Load(), "the query, its trial, and the run that answers")
				}
				written := w.written.Load()
				time.Sleep(5 * electionTimeoutMax)
				require.Greater(t, w.written.Load(), written)
			})
		})
	}
}

func TestWithoutTrialsALongQueryRunsOnceAndIsAnswered(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const takes = 120 * electionTimeoutMax // A query that waits for its trial is refused before that.
		w := startSlowWorld(t, []time.Duration{takes, takes, takes}, 0, time.Second, func(o *server.Options) { o.Group.NoQueryTrials = true })
		w.method.Store(new("Query slow"))
		require.NoError(t, queryWithin(takes+time.Second, w.writer, "slow"))
		require.EqualValues(t, 1, w.runs.Load())
	})
}

func TestLeaderRunsATrialOnlyAsTheLastResort(t *testing.T) {
	for _, hangs := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			takes, runs := 6*electionTimeoutMax, 1
			if hangs {
				takes, runs = 0, 3
			}
			w := &slowWorld{takes: []time.Duration{takes, takes}, ended: make(chan struct{})}
			defer close(w.ended)
			w.cluster = newWitnessCluster(t, 3, func(c *cluster) {
				c.machine = func(m *member) statemachine.StateMachine { return &sluggishLedger{world: w, id: m.id, version: 1} }
			}).start()
			writer := w.connect(client.Options{})
			require.NoError(t, errorOf(writer.Propose(t.Context(), []byte("x"))))
			time.Sleep(20 * electionTimeoutMax)
			w.firstHangs.Store(hangs)
			w.method.Store(new("Query slow"))
			time.AfterFunc(100*time.Millisecond, func() { assert.NoError(t, errorOf(writer.Propose(t.Context(), []byte("x")))) })
			require.NoError(t, queryWithin(10*electionTimeoutMax, w.connect(client.Options{}), "slow"))
			require.EqualValues(t, runs, w.runs.Load())
		})
	}
}

// A client that reaches only one follower has chosen to keep its slow query away from the other servers.
func TestSlowQueryOnAFollowerFailsNoWriteAndNoLocalReadElsewhere(t *testing.T) {
	slowtest.Mark(t)
	for _, servers := range []int{2, 3} {
		inBubble(t, func(t *testing.T) {
			w := startSlowWorld(t, slices.Repeat([]time.Duration{20 * time.Second}, servers), 0, 200*time.Millisecond)
			chosen := w.others(w.leader())[0]
			k, err := client.New(client.Options{
				Servers: []string{memnet.Address(chosen.id)}, ReadFrom: client.ReadAny,
				Dial: func(context.Context, string) (net.Conn, error) { return chosen.server.Connect(), nil },
			})
			require.NoError(t, err)
			defer func() { require.NoError(t, k.Close()) }()
			w.method.Store(new("Query slow"))
			answer := make(chan error, 1)
			go func() { answer <- queryWithin(time.Minute, k, "slow") }()
			for len(answer) == 0 {
				for _, m := range w.others(chosen) {
					require.NoError(t, errorOf(m.server.Query(t.Context(), group, []byte("quick"))))
				}
				time.Sleep(100 * time.Millisecond)
			}
			require.NoError(t, <-answer)
			require.EqualValues(t, servers-1, w.runs.Load())
			require.Less(t, time.Duration(w.longestWrite.Load()), electionTimeoutMax)
		})
	}
}
