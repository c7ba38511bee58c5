package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// skipWithoutSIGTERM skips the test on systems that have no SIGTERM.
func skipWithoutSIGTERM(t *testing.T) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("there is no SIGTERM")
	}
}

func TestDemoRestartsEveryServerAndNoCallFails(t *testing.T) {
	t.Parallel()
	skipIfShort(t)
	skipWithoutSIGTERM(t)
	e := oarlock(t, "demo", "restart", "--keys", "500", "--writers", "8", "--dir", t.TempDir())
	e.succeeds(t)
	for _, line := range []string{
		`SIGTERM server [123], the leader`,
		`(?s)(SIGTERM server [123], .*it exited after \d+ ms, and server [123] is leader.*caught up.*longest time without.*){3}`,
		`(?s)longest time without an acknowledged write in each step .*restart server 1, .*restart server 2, .*`,
		`calls that failed +0\n`,
		`missing or wrong +0\n`,
		`state +equal on all three servers`,
		`\n  nothing was lost\n`,
	} {
		require.Regexp(t, regexp.MustCompile(line), e.stdout)
	}
	require.NotContains(t, e.stdout, "\x1b[")
	require.Empty(t, e.stderr)
}

func TestPauseBelongsToTheStepInWhichItEnds(t *testing.T) {
	t.Parallel()
	p := new(pauseTracker)
	p.beginStep("first")
	p.recordAck()
	p.lastAck = p.lastAck.Add(-time.Minute)
	p.beginStep("second")
	p.recordAck()
	p.lastAck = p.lastAck.Add(-time.Hour)
	p.suspend() // the writers are suspended, so this hour is not a pause
	p.recordAck()
	p.beginStep("third")
	steps, worst := p.allSteps()
	require.Len(t, steps, 3)
	require.Zero(t, steps[0].pause)
	require.GreaterOrEqual(t, steps[1].pause, time.Minute)
	require.Less(t, steps[1].pause, time.Hour)
	require.Equal(t, steps[1], worst)
	require.Zero(t, p.latestStep().pause)
	(*pauseTracker)(nil).recordAck()
	(*pauseTracker)(nil).suspend()
}

func TestPauseReportMentionsMachineStalls(t *testing.T) {
	t.Parallel()
	const aim = 1200 * time.Millisecond
	for name, c := range map[string]struct {
		step  stepPause
		words []string
		not   string
	}{
		"short": {stepPause{"a step", 30 * time.Millisecond, 2 * time.Millisecond}, []string{"a step  ", "30 ms\n", "never longer than 30 ms: 2% of the target"}, "LONGER"},
		"short, on a slow disk": {
			stepPause{"a step", 90 * time.Millisecond, 80 * time.Millisecond},
			[]string{"90 ms   (this machine delayed a sync or a timer by 80 ms)", "never longer than 90 ms"},
			"LONGER",
		},
		"long":                 {stepPause{"a step", 3 * time.Second, 30 * time.Millisecond}, []string{"3000 ms\n", `LONGER than the target: 3000 ms, in step "a step"`}, "never"},
		"long, with a machine": {stepPause{"a step", 3 * time.Second, time.Second}, []string{"LONGER than the target, but this machine itself paused for 1000 ms"}, "never"},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			v := &demoView{w: &out, began: time.Now()}
			v.printPauses(&pauseTracker{steps: []stepPause{{name: "nothing"}, c.step}}, aim)
			for _, w := range c.words {
				require.Contains(t, out.String(), w)
			}
			require.NotContains(t, out.String(), c.not)
		})
	}
}

// A long pause counts against the servers only if the machine did not stall during that step. A stall in one step must
// not hide a long pause in another.
func TestLongPauseCountsOnlyWithoutAMachineStall(t *testing.T) {
	t.Parallel()
	const aim = 1200 * time.Millisecond
	short, quiet, noisy := stepPause{"short", aim, 0}, stepPause{"quiet", 2 * aim, aim / 10}, stepPause{"noisy", 3 * aim, aim}
	for _, c := range []struct {
		steps []stepPause
		long  string
	}{
		{[]stepPause{short}, ""},
		{[]stepPause{short, noisy}, ""},
		{[]stepPause{quiet, short}, "quiet"},
		{[]stepPause{noisy, quiet}, "quiet"},
		{[]stepPause{quiet, {"worse", 3 * aim, 0}}, "worse"},
	} {
		p := &pauseTracker{steps: c.steps}
		s, found := p.worstOverTarget(aim)
		require.Equal(t, c.long, s.name)
		require.Equal(t, c.long != "", found)
		d := &demo{measurement: measurement{pauses: p, pauseTarget: aim}}
		require.NoError(t, d.checkPauses())
		d.options.strict = true
		if err := d.checkPauses(); found {
			require.ErrorContains(t, err, fmt.Sprintf("in step %q", c.long))
		} else {
			require.NoError(t, err)
		}
		var out bytes.Buffer
		v := &demoView{w: &out, began: time.Now()}
		v.printPauses(p, aim)
		require.Equal(t, found, strings.Contains(out.String(), "LONGER than the target: "), out.String())
	}
}

func TestDemoMeasuresMachineStalls(t *testing.T) {
	t.Parallel()
	p := new(pauseTracker)
	p.beginStep("a step")
	stop, err := p.measureStalls(t.TempDir())
	require.NoError(t, err)
	eventually(t, "a sync was measured", func() error {
		if p.latestStep().stall == 0 {
			return errors.New("none yet")
		}
		return nil
	})
	require.NoError(t, stop())
}

// Suspending or finishing the load waits for the writes in flight, so that none of them ends with an unknown outcome.
func TestFinishingTheLoadWaitsForAllCalls(t *testing.T) {
	t.Parallel()
	s := startInProcessServer(t)
	l := startLoad(t.Context(), s.client, 4, &demoView{w: io.Discard})
	require.NoError(t, l.waitFor(t.Context(), 20))
	resume := l.suspend()
	acked, unknown := l.results()
	require.Zero(t, unknown)
	require.Equal(t, int(l.lastKey.Load()), acked, "every key that was begun is acknowledged while the writers rest")
	resume()
	require.NoError(t, l.waitFor(t.Context(), acked+20))
	require.NoError(t, l.finish())
	_, unknown = l.results()
	require.Zero(t, unknown)
}

func TestLeaderTransfersLeadershipOnSIGTERM(t *testing.T) {
	skipWithoutSIGTERM(t)
	t.Parallel()
	c := startedCluster(t, 3)
	// If the machine stalls for an election timeout, the transfer fails and an ordinary election follows. The test
	// therefore tries up to five times.
	for range 5 {
		old := c.leader()
		before, err := c.group(old)
		require.NoError(t, err)
		code := c.nodes[old].terminate()
		require.Zero(t, code)
		for _, m := range c.conf.Members {
			if m.ID == old {
				continue
			}
			// The old leader has only just exited. If another server already leads the next term, it took over by a
			// transfer, because no election timeout has passed.
			if g, err := c.group(m.ID); err == nil && g.Role == raft.RoleLeader.String() && g.Term == before.Term+1 {
				return
			}
		}
		c.start(old)
		c.leader()
	}
	require.Fail(t, "five leaders ended, and none had handed over")
}
