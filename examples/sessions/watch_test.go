package main

import (
	"bytes"
	"context"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// This file has the code of docs/build/watches.md.

type catalog struct {
	Prices oarlock.Table[string, int]
}

var catalogModel = oarlock.ModelOf(&catalog{}).Named("catalog")

var pricesOf = oarlock.NewWatch(catalogModel, "prices", "Prices", func(s *catalog, prefix string) oarlock.Range[string, int] {
	return s.Prices.StartsWith(prefix, 1)
})

var setPrices = oarlock.NewCommand(catalogModel, "set", func(s *catalog, _ oarlock.Entry, prices map[string]int) (int, error) {
	for item, price := range prices {
		if price == 0 {
			s.Prices.Delete(item)
		} else {
			s.Prices.Put(item, price)
		}
	}
	return s.Prices.Len(), nil
})

// cachePrices passes each new state of some prices to use, until ctx is done.
func cachePrices(ctx context.Context, c *client.Client, prefix string, use func(map[string]int)) error {
	prices := map[string]int{}
	for batch, err := range pricesOf.Follow(ctx, c, prefix, oarlock.WatchOptions{}) {
		if err != nil {
			return err
		}
		if batch.Reset {
			clear(prices)
		}
		for _, change := range batch.Rows {
			prices[change.Key] = change.Row
			if change.Deleted {
				delete(prices, change.Key)
			}
		}
		if batch.Exact {
			use(prices)
		}
	}
	return nil
}

func TestPageOfWatchesShowsThisCode(t *testing.T) {
	exampletest.RequirePageShows(t, "../../docs/build/watches.md", "watch_test.go")
}

func TestCacheFollowsAFailoverAndARollback(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cluster := servertest.Start(t, servertest.Options{Machine: func(raft.ServerID) statemachine.StateMachine { return catalogModel.New() }})
	c, states, ended := cluster.Client(), make(chan map[string]int), make(chan error, 1)
	set := func(prices map[string]int) {
		_, err := setPrices.Propose(ctx, c, prices)
		require.NoError(t, err)
	}
	await := func(want map[string]int) {
		for got := map[string]int(nil); !maps.Equal(got, want); {
			select {
			case got = <-states:
			case err := <-ended:
				t.Fatalf("the cache has %v instead of %v: %v", got, want, err)
			}
		}
	}
	set(map[string]int{"bolt/m4": 3, "nut/m4": 1})
	var saved bytes.Buffer
	_, err := c.Backup(ctx, &saved, client.BackupOptions{})
	require.NoError(t, err)
	go func() {
		ended <- cachePrices(ctx, c, "bolt/", func(prices map[string]int) {
			select {
			case states <- maps.Clone(prices):
			case <-ctx.Done():
			}
		})
	}()
	await(map[string]int{"bolt/m4": 3})

	leader, err := cluster.Leader(ctx)
	require.NoError(t, err)
	require.NoError(t, cluster.Crash(leader))
	set(map[string]int{"bolt/m4": 0, "bolt/m5": 4})
	await(map[string]int{"bolt/m5": 4})

	require.NoError(t, cluster.Start(leader))
	require.NoError(t, cluster.Settle(ctx))
	file, err := backup.NewReader(&saved)
	require.NoError(t, err)
	_, err = c.Rollback(ctx, file.Info(), file, client.RollbackOptions{})
	require.NoError(t, err)
	await(map[string]int{"bolt/m4": 3})
	cancel()
	require.ErrorIs(t, <-ended, context.Canceled)
}
