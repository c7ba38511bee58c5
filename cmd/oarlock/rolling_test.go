package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// rollingVariable names the environment variable that sets how many entries the rolling restart test writes first.
const rollingVariable = "OARLOCK_ROLLING"

// rollingBound is the longest time that a write may take during the restarts.
const rollingBound = time.Second

// With OARLOCK_ROLLING=2000000, this test restarts three servers in turn, each of which must replay two million small
// entries. It prints how long writes took during the restarts. The result depends on the machine, so the test is
// skipped without the variable. Package server tests the same behaviour in virtual time.
func TestRollingRestartPausesNoWrite(t *testing.T) {
	slowtest.Mark(t)
	entries, err := strconv.Atoi(os.Getenv(rollingVariable))
	if err != nil || entries < 1 {
		t.Skipf("it measures: %s=2000000 go test ./cmd/oarlock -run TestRollingRestart -v", rollingVariable)
	}
	c := startedCluster(t, 3, func(c *config.Config) {
		usual := config.Default()
		c.Timing, c.Log.MemtableBytes = usual.Timing, usual.Log.MemtableBytes
	})
	cl := c.connect()
	began := time.Now()
	writeMany(t, cl, entries)
	t.Logf("%d entries in %v", entries, time.Since(began).Round(time.Second))

	ctx, cancel := context.WithCancel(t.Context())
	var longest, writes atomic.Int64
	var writers sync.WaitGroup
	failures := make(chan error, 4)
	for w := range 4 {
		writers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				at := time.Now()
				if _, err := cl.Propose(ctx, kv.Put(fmt.Append(nil, "w", w), fmt.Append(nil, n))); err != nil && ctx.Err() == nil {
					failures <- err
					return
				}
				for took, most := int64(time.Since(at)), longest.Load(); took > most && !longest.CompareAndSwap(most, took); {
					most = longest.Load()
				}
				writes.Add(1)
			}
		})
	}
	worst := time.Duration(0)
	for _, m := range c.conf.Members {
		leads := c.leader() == m.ID
		longest.Store(0)
		at := time.Now()
		require.Zero(t, c.nodes[m.ID].terminate())
		ended := time.Since(at)
		c.start(m.ID)
		target, err := c.group(c.leader())
		require.NoError(t, err)
		eventually(t, fmt.Sprintf("server %d has executed its log", m.ID), func() error {
			if g, err := c.group(m.ID); err != nil || g.Applied < target.Commit {
				return fmt.Errorf("it is at %d of %d: %w", g.Applied, target.Commit, err)
			}
			return nil
		})
		took := time.Duration(longest.Load())
		worst = max(worst, took)
		t.Logf("server %d (leader: %v) ended after %v and was level after %v; the longest write took %v",
			m.ID, leads, ended.Round(time.Millisecond), time.Since(at).Round(time.Millisecond), took.Round(time.Millisecond))
	}
	cancel()
	writers.Wait()
	require.Empty(t, failures)
	t.Logf("%d writes meanwhile; the longest took %v", writes.Load(), worst.Round(time.Millisecond))
	require.Less(t, worst, rollingBound)
}

// writeMany writes the given number of small entries from many goroutines.
func writeMany(t *testing.T, cl *client.Client, entries int) {
	t.Helper()
	var next atomic.Int64
	var all sync.WaitGroup
	failures := make(chan error, 1)
	for range 1024 {
		all.Go(func() {
			for n := next.Add(1); n <= int64(entries); n = next.Add(1) {
				if _, err := cl.Propose(t.Context(), kv.Put(fmt.Append(nil, n%1000), nil)); err != nil {
					select {
					case failures <- err:
					default:
					}
					return
				}
			}
		})
	}
	all.Wait()
	require.Empty(t, failures)
}
