package main

import (
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/server/servertest"
)

func TestPageShowsTheTestOfATimer(t *testing.T) {
	page, err := os.ReadFile("../../docs/build/tests.md")
	require.NoError(t, err)
	code, err := os.ReadFile("timer_test.go")
	require.NoError(t, err)
	_, test, _ := strings.Cut(string(code), "\nfunc TestLease")
	require.Contains(t, string(page), "```go\nfunc TestLease"+test+"```\n")
}

func TestLeaseExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := servertest.Start(t, servertest.Options{
			Machine: func(oarlock.ServerID) oarlock.StateMachine { return service.New() },
		})
		lockFor := func(owner string) error {
			_, err := acquire.Propose(t.Context(), cluster, lease{Name: "job", Owner: owner, Seconds: 60})
			return err
		}
		require.NoError(t, lockFor("Ada"))
		time.Sleep(59 * time.Second)
		require.ErrorIs(t, lockFor("Bob"), errHeld)
		time.Sleep(2 * time.Second)
		require.NoError(t, lockFor("Bob"))
		require.NoError(t, cluster.Settle(t.Context()))
	})
}
