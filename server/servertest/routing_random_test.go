package servertest_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Each command is unique, and the state machine counts its executions. A call without a deadline must succeed.
func TestShardsExecuteEachWriteOnceWhileConnectionsLeadersAndReplicasChange(t *testing.T) {
	slowtest.Mark(t)
	first := testcluster.Seed(t)
	for seed := first; seed < first+3; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) { runShardFaults(t, seed) })
		})
	}
}

func runShardFaults(t *testing.T, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 0))
	outstandingMax := [...]int{3, 16, 0}[seed%3]
	h := startShardCluster(t, 5, func(o *server.Options) { o.Clients.OutstandingMax = outstandingMax })
	h.create("users", 6)
	c, wires := h.connect(client.Options{Seed: seed + 1, ReadFrom: client.ReadFrom(random.IntN(2))})
	set := h.open(c, "users")

	var outcomes sync.Map // from a command to the error of its call
	var writers sync.WaitGroup
	running, stop := context.WithCancel(h.ctx)
	for w := range 12 {
		writers.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(w+1)))
			for i := 0; running.Err() == nil; i++ {
				command := fmt.Sprint(w, "/", i)
				outcomes.Store(command, writeAndRead(h.ctx, t, set.For(command), command, random))
				time.Sleep(time.Duration(random.IntN(400)) * time.Millisecond)
			}
		})
	}
	for range 25 {
		h.causeFault(random, wires, set)
		time.Sleep(time.Duration(random.IntN(600)) * time.Millisecond)
		synctest.Wait()
		require.LessOrEqual(t, wires.mostPerServer(), 1, "connections to one server")
	}
	stop()
	writers.Wait()

	reader := h.open(h.Client(), "users")
	for command, outcome := range outcomes.Range {
		count, err := reader.For(command.(string)).Query(h.ctx, []byte(command.(string)))
		require.NoError(t, err)
		switch err, _ := outcome.(error); {
		case err == nil:
			require.Equal(t, "1", string(count), command)
		case errors.Is(err, client.ErrUnknown):
			require.Contains(t, []string{"0", "1"}, string(count), command)
		default:
			require.Equal(t, "0", string(count), "%s failed with %v", command, err)
		}
	}
	h.requireNoWaiters(reader)
}

// writeAndRead returns the error of the write. Some writes have a short deadline, and some a query that waits for them.
func writeAndRead(ctx context.Context, t *testing.T, shard *client.Client, command string, random *rand.Rand) error {
	expect := func(what string, result []byte, err error) {
		if err != nil || string(result) != "1" {
			t.Errorf("%s %s: %q, %v", what, command, result, err)
		}
	}
	if random.IntN(5) == 0 {
		ctx, cancel := context.WithTimeout(ctx, time.Duration(random.IntN(50_000))*time.Microsecond)
		defer cancel()
		if _, err := shard.Query(ctx, []byte("await never")); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a query without an answer has returned %v", err)
		}
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), time.Duration(random.IntN(20_000))*time.Microsecond)
		defer cancel()
		result, err := shard.Propose(ctx, []byte(command))
		if !errors.Is(err, context.DeadlineExceeded) {
			expect("write", result, err)
		} else if !errors.Is(err, client.ErrUnknown) && wire.ClassOf(err) != wire.ClassRefused {
			t.Errorf("the error of %s has no outcome: %v", command, err)
		}
		return err
	}
	var waiter sync.WaitGroup
	defer waiter.Wait()
	if random.IntN(3) == 0 {
		waiter.Go(func() {
			result, err := shard.Query(ctx, []byte("await "+command))
			expect("wait for", result, err)
		})
		time.Sleep(time.Duration(random.IntN(500)) * time.Millisecond)
	}
	result, err := shard.Propose(ctx, []byte(command))
	expect("write", result, err)
	result, readErr := shard.Query(ctx, []byte(command), []client.Consistency{{}, {Level: client.Bounded, MinIndex: 1}}[random.IntN(2)])
	expect("read", result, readErr)
	return err
}

func (h *shardCluster) causeFault(random *rand.Rand, wires *wires, set *client.Shards) {
	id, group := raft.ServerID(1+random.IntN(5)), set.Shard(random.IntN(set.Count())).ChosenGroup()
	switch random.IntN(7) {
	case 0:
		wires.each(id, func(w *wireConn) { _ = w.Close() })
	case 1:
		wires.each(id, func(w *wireConn) { w.dead.Store(true) })
	case 2:
		wires.each(id, func(w *wireConn) { w.loseResponse.Store(true) })
	case 3:
		require.NoError(h.t, h.Crash(id))
		time.Sleep(time.Duration(random.IntN(1000)) * time.Millisecond)
		require.NoError(h.t, h.Start(id))
	default: // the catalog refuses the wishes that are impossible
		move := catalog.Move{Group: group, From: raft.ServerID(random.IntN(2) * (1 + random.IntN(5))), To: id}
		for range 5 {
			err := catalog.Do(h.ctx, h.Client().Group(catalog.Group), catalog.Command{Move: &move})
			if !errors.Is(err, client.ErrPlacement) {
				require.NoError(h.t, err)
				return
			}
			move.To = move.To%5 + 1
		}
	}
}
