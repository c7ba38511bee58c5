package demo

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
)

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
			v := &view{w: &out, began: time.Now()}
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
		d.options.Strict = true
		if err := d.checkPauses(); found {
			require.ErrorContains(t, err, fmt.Sprintf("in step %q", c.long))
		} else {
			require.NoError(t, err)
		}
		var out bytes.Buffer
		v := &view{w: &out, began: time.Now()}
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
	testcluster.Retry(t, "a sync was measured", func() error {
		if p.latestStep().stall == 0 {
			return errors.New("none yet")
		}
		return nil
	})
	require.NoError(t, stop())
}
