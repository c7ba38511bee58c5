package main

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
	"github.com/oarlock/oarlock/server/servertest"
)

func TestPageShowsThisCode(t *testing.T) {
	exampletest.RequirePageShows(t, "../../../docs/build/releases.md", "main.go")
}

func TestNoDepositFailsDuringTheRollout(t *testing.T) {
	type (
		oldBank    struct{ Balance int64 }
		oldCommand struct{ Deposit int64 }
	)
	previous := oarlock.NewModel(&oldBank{}, func(b *oldBank, _ oarlock.Entry, c oldCommand) (int64, error) {
		b.Balance += c.Deposit
		return b.Balance, nil
	}).Named("bank")
	model.Query = func(b *bank, _ []byte) ([]byte, error) { return fmt.Append(nil, *b), nil }
	synctest.Test(t, func(t *testing.T) {
		var upgraded atomic.Uint64
		cluster := servertest.Start(t, servertest.Options{Machine: func(id oarlock.ServerID) oarlock.StateMachine {
			if uint64(id) <= upgraded.Load() {
				return model.New()
			}
			return previous.New()
		}})
		ctx, c := t.Context(), cluster.Client()
		require.NoError(t, deposit(ctx, c, 1, "ada"))
		_, err := c.Upgrade(ctx, oarlock.UpgradeHold)
		require.NoError(t, err)
		for _, id := range cluster.IDs() {
			require.NoError(t, cluster.Stop(id))
			upgraded.Add(1)
			require.NoError(t, cluster.Start(id))
			require.NoError(t, deposit(ctx, c, 1, "ada"))
			require.NoError(t, cluster.Settle(ctx))
		}
		state, err := c.Query(ctx, nil)
		require.NoError(t, err)
		require.Equal(t, "{4 0 }", string(state))

		time.Sleep(time.Minute) // This is virtual time, in which every server reports its program.
		_, err = c.Upgrade(ctx, oarlock.UpgradeRelease)
		require.NoError(t, err)
		require.NoError(t, deposit(ctx, c, 1, "bob"))
		state, err = c.Query(ctx, nil)
		require.NoError(t, err)
		require.Equal(t, "{500 0 bob}", string(state))
	})
}
