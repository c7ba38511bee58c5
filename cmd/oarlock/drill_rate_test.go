package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const (
	archiveDrillVariable = "OARLOCK_DRILL_ARCHIVE"
	// archiveDrillRate is the number of writes a second that must be acknowledged. The writer sends 1% more, because
	// the last writes are acknowledged after the end.
	archiveDrillRate    = 5000
	archiveDrillSent    = archiveDrillRate * 101 / 100
	archiveDrillRestore = 10
	// writesPerKey is the number of writes that append their number to the same key.
	writesPerKey = 250
)

// With OARLOCK_DRILL_ARCHIVE=10m, this test writes to a cluster with default settings for that long, kills the leader
// twice, and then restores random times from the archive.
func TestArchiveRestoresAnyTimeOfABusyCluster(t *testing.T) {
	duration, err := time.ParseDuration(os.Getenv(archiveDrillVariable))
	if err != nil || duration <= 0 {
		t.Skip("it needs " + archiveDrillVariable)
	}
	r := rand.New(rand.NewPCG(seedFrom(t, drillSeedVariable), 0))
	part := func(from, to float64) time.Duration {
		return time.Duration((from + r.Float64()*(to-from)) * float64(duration))
	}
	c := startedCluster(t, 3, func(c *config.Config) { c.Timing = config.Default().Timing })
	dir := filepath.Join(t.TempDir(), "archive")
	cmd := exec.Command(binary, "archive", c.path, dir)
	archiver := runInBackground(t, cmd, cmd.Start)
	t.Cleanup(archiver.kill)
	awaitArchived(t, archiver, dir, time.Now())

	load := &steadyLoad{began: time.Now(), writes: make([]steadyWrite, int(duration.Seconds()*archiveDrillSent))}
	cl := c.connect()
	var writer sync.WaitGroup
	writer.Go(func() { load.run(t.Context(), cl) })
	for _, at := range []time.Duration{part(0.1, 0.4), part(0.5, 0.8)} {
		sleep(t.Context(), time.Until(load.began.Add(at)))
		leader := c.leader()
		c.nodes[leader].kill()
		t.Logf("killed the leader, server %d, at %.1f s", leader, time.Since(load.began).Seconds())
		sleep(t.Context(), min(duration/20, 5*time.Second))
		c.start(leader)
	}
	writer.Wait()
	awaitArchived(t, archiver, dir, time.Now())
	require.Zero(t, archiver.terminate(), "%s", archiver.log)
	c.stop()

	acknowledged := 0
	for _, w := range load.writes {
		if w.err == nil && w.ended <= duration {
			acknowledged++
		}
	}
	rate := float64(acknowledged) / duration.Seconds()
	t.Logf("%d writes were acknowledged in %s: %.0f a second", acknowledged, duration, rate)
	if rate < archiveDrillRate {
		t.Errorf("the rate is below %d writes a second", archiveDrillRate)
	}
	var times []time.Duration
	for range archiveDrillRestore {
		times = append(times, part(0, 1))
	}
	slices.Sort(times)
	for _, at := range times {
		load.verify(t, at, restoreNumbers(t, dir, load.began.Add(at), len(load.writes)))
	}
}

// steadyLoad sends writes on a fixed schedule, without waiting for their results.
type steadyLoad struct {
	began   time.Time
	writes  []steadyWrite
	pending sync.WaitGroup
}

// steadyWrite is one write. Its times count from the start of the load.
type steadyWrite struct {
	load         *steadyLoad
	began, ended time.Duration
	err          error
}

// Complete implements client.Completion.
func (w *steadyWrite) Complete(_ []byte, err error) {
	w.ended, w.err = time.Since(w.load.began), err
	w.load.pending.Done()
}

// run returns when every write has ended. After a pause of the cluster, the client sends the waiting writes at once.
func (l *steadyLoad) run(ctx context.Context, cl *client.Client) {
	for next := 0; next < len(l.writes) && sleep(ctx, 10*time.Millisecond); {
		for due := min(len(l.writes), int(time.Since(l.began).Seconds()*archiveDrillSent)); next < due; next++ {
			w := &l.writes[next]
			w.load, w.began = l, time.Since(l.began)
			l.pending.Add(1)
			command := kv.Append(fmt.Appendf(nil, "%d", next/writesPerKey), []byte{byte(next % writesPerKey)})
			if _, err := cl.Submit(client.OpPropose, command, w); err != nil {
				w.Complete(nil, err)
			}
		}
	}
	giveUp := time.AfterFunc(testTimeout, func() { _ = cl.Close() }) // This ends the calls with errors.
	defer giveUp.Stop()
	l.pending.Wait()
}

// verify checks a state that was restored to a time, and prints its age: the time since the first acknowledgement that
// it lacks.
func (l *steadyLoad) verify(t *testing.T, at time.Duration, has []bool) {
	var age time.Duration
	count := 0
	for number, w := range l.writes {
		switch {
		case !has[number] && w.err == nil:
			age = max(age, at-w.ended)
		case !has[number]:
		case w.began > at:
			t.Fatalf("the state at %s has write %d, which began at %s", at, number, w.began)
		case w.err != nil && !errors.Is(w.err, client.ErrUnknown):
			t.Fatalf("the state at %s has write %d, which was refused: %v", at, number, w.err)
		default:
			count++
		}
	}
	t.Logf("the state at %7.3f s has %7d writes and no newer one; it is %.3f s old", at.Seconds(), count, age.Seconds())
	if age >= time.Second {
		t.Error("that is too old")
	}
}

// restoreNumbers restores a time from an archive into a new cluster, and returns which writes the state has.
func restoreNumbers(t *testing.T, dir string, at time.Time, writes int) (has []bool) {
	c := newTestCluster(t, 1)
	oarlock(t, "init", c.path, "--from-backup", dir, "--until", formatUntil(at)).succeeds(t)
	c.start(1)
	cl := c.connect(onlyServer(c.member(1)))
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	has = make([]bool, writes)
	for from, more := []byte{}, true; more; {
		result, err := cl.Query(ctx, kv.Scan(from, nil, kv.ScanLimitMax))
		require.NoError(t, err)
		var pairs []kv.Pair
		pairs, more, err = kv.DecodeScan(result)
		require.NoError(t, err)
		for _, p := range pairs {
			key, err := strconv.Atoi(string(p.Key))
			require.NoError(t, err)
			for _, offset := range p.Value {
				number := key*writesPerKey + int(offset)
				if has[number] {
					t.Fatalf("the state has write %d twice", number)
				}
				has[number] = true
			}
			from = append(slices.Clone(p.Key), 0)
		}
	}
	c.stop()
	require.NoError(t, os.RemoveAll(c.dataDir(1)))
	return has
}
