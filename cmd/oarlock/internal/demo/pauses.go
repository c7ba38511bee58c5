package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

// pauseTracker records the longest time without an acknowledged write in each step of a demo. A nil tracker ignores
// writes.
type pauseTracker struct {
	mu      sync.Mutex
	lastAck time.Time // when the latest write was acknowledged; zero while the writers are suspended
	steps   []stepPause
}

// stepPause holds the measurements of one step.
type stepPause struct {
	name  string
	pause time.Duration // the longest pause that ended during the step
	// stall is the longest delay of a timer or a small sync on this machine during the step. The servers run on the
	// same machine, so they cannot be blamed for a pause of that length.
	stall time.Duration
}

// beginStep ends the current step and begins a new one. A pause belongs to the step in which it ends.
func (p *pauseTracker) beginStep(name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.steps = append(p.steps, stepPause{name: name})
}

// recordAck records that a write was acknowledged.
func (p *pauseTracker) recordAck() {
	if p == nil {
		return
	}
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.currentStep(); s != nil && !p.lastAck.IsZero() {
		s.pause = max(s.pause, now.Sub(p.lastAck))
	}
	p.lastAck = now
}

// suspend records that the writers are suspended. The time until the next acknowledgement does not count as a pause.
func (p *pauseTracker) suspend() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastAck = time.Time{}
}

func (p *pauseTracker) recordStall(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.currentStep(); s != nil {
		s.stall = max(s.stall, d)
	}
}

// currentStep returns the current step, or nil before the first one. The caller holds mu.
func (p *pauseTracker) currentStep() *stepPause {
	if len(p.steps) == 0 {
		return nil
	}
	return &p.steps[len(p.steps)-1]
}

// latestStep returns a copy of the current step's measurements.
func (p *pauseTracker) latestStep() stepPause {
	p.mu.Lock()
	defer p.mu.Unlock()
	return *p.currentStep()
}

// blamesServers reports whether the machine's stalls were too short to explain the step's pause.
func (s stepPause) blamesServers() bool { return s.stall < s.pause/4 }

// worstOverTarget returns the step with the longest pause that exceeds the target and is not explained by a stall.
func (p *pauseTracker) worstOverTarget(target time.Duration) (worst stepPause, found bool) {
	steps, _ := p.allSteps()
	for _, s := range steps {
		if s.pause > target && s.blamesServers() && s.pause > worst.pause {
			worst, found = s, true
		}
	}
	return worst, found
}

// allSteps returns all steps, and the step with the longest pause.
func (p *pauseTracker) allSteps() (steps []stepPause, worst stepPause) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.steps {
		if s.pause >= worst.pause {
			worst = s
		}
	}
	return append(steps, p.steps...), worst
}

// measureStalls measures the machine's own stalls, using a file in dir, until stop is called. stop returns any I/O
// error on that file.
func (p *pauseTracker) measureStalls(dir string) (stop func() error, err error) {
	f, err := os.Create(filepath.Join(dir, "noise"))
	if err != nil {
		return nil, err
	}
	end := make(chan struct{})
	var all sync.WaitGroup
	var failed error
	all.Go(func() { p.measureTimerStalls(end) })
	all.Go(func() { failed = p.measureSyncStalls(f, end) })
	return func() error {
		close(end)
		all.Wait()
		return errors.Join(failed, f.Close())
	}, nil
}

// timerTick and syncTick are the intervals of the two stall measurements. Syncs are less frequent, because they compete
// with the servers for the disk.
const (
	timerTick = 5 * time.Millisecond
	syncTick  = 50 * time.Millisecond
)

func (p *pauseTracker) measureTimerStalls(end <-chan struct{}) {
	t := time.NewTimer(timerTick)
	defer t.Stop()
	for {
		began := time.Now()
		select {
		case <-end:
			return
		case <-t.C:
			p.recordStall(time.Since(began) - timerTick)
			t.Reset(timerTick)
		}
	}
}

func (p *pauseTracker) measureSyncStalls(f *os.File, end <-chan struct{}) error {
	for range clock.Ticks(end, syncTick) {
		began := time.Now()
		if _, err := f.WriteAt([]byte("a few bytes"), 0); err != nil {
			return err
		}
		if err := f.Sync(); err != nil {
			return err
		}
		p.recordStall(time.Since(began))
	}
	return nil
}

// printPauses prints each step's longest pause, compares it with the target, and mentions the machine's stalls.
func (v *view) printPauses(p *pauseTracker, target time.Duration) {
	steps, worst := p.allSteps()
	v.printSection(fmt.Sprintf("longest time without an acknowledged write in each step (target: at most %s)", formatMillis(target)))
	for _, s := range steps {
		v.printLine("%-52s %8s%s", s.name, formatMillis(s.pause), stallNote(s))
	}
	long, judged := p.worstOverTarget(target)
	switch {
	case worst.pause <= target:
		v.print("", "\n             never longer than %s: %d%% of the target", formatMillis(worst.pause), 100*worst.pause/target)
	case judged:
		v.print("31", "\n             LONGER than the target: %s, in step %q", formatMillis(long.pause), long.name)
	default:
		v.print("33", "\n             LONGER than the target, but this machine itself paused for %s in that step", formatMillis(worst.stall))
	}
}

// stallNote returns a remark for a step whose pause the machine's stalls may explain, or "".
func stallNote(s stepPause) string {
	if s.stall < 20*time.Millisecond || s.blamesServers() {
		return ""
	}
	return fmt.Sprintf("   (this machine delayed a sync or a timer by %s)", formatMillis(s.stall))
}

// measurement holds the state of a demo in which every call must succeed, and in which write pauses are measured.
type measurement struct {
	pauses      *pauseTracker
	pauseTarget time.Duration // the longest acceptable pause: twice the maximum election timeout
	clients     []*client.Client
	stopStalls  func() error // stops measuring the machine's own stalls
}

// startMeasurement starts the load with the given number of clients. Each client keeps one session for the whole demo.
func (d *demo) startMeasurement(ctx context.Context, clients int) (err error) {
	c := d.cluster.conf
	d.pauses, d.pauseTarget = new(pauseTracker), 2*c.Timing.ElectionTimeoutMax
	d.pauses.beginStep("before the first change")
	if d.stopStalls, err = d.pauses.measureStalls(d.dir); err != nil {
		return err
	}
	addresses := make([]string, demoPorts)
	for k := range addresses {
		addresses[k] = d.cluster.address(raft.ServerID(k + 1))
	}
	for range clients {
		one, err := client.New(client.Options{Servers: addresses, Cluster: c.Cluster, BackoffMax: 100 * time.Millisecond})
		if err != nil {
			return err
		}
		d.clients = append(d.clients, one)
	}
	d.load = startLoadWith(ctx, d.clients, d.options.Writers, d.view, d.pauses)
	return nil
}

// stopMeasurement stops the load, its clients and the stall measurement. It may be called twice.
func (d *demo) stopMeasurement() (err error) {
	if d.load != nil {
		d.load.Stop()
	}
	for _, c := range d.clients {
		err = errors.Join(err, c.Close())
	}
	d.clients = nil
	if d.stopStalls != nil {
		err = errors.Join(err, d.stopStalls())
		d.stopStalls = nil
	}
	return err
}

// settleKeys is the number of keys that must be written after a step, so that a pause caused by the step is attributed to
// that step.
const settleKeys = 100

// finishStep lets some more writes succeed, and prints the longest pause of the current step.
func (d *demo) finishStep(ctx context.Context) error {
	if err := d.load.WaitFor(ctx, d.load.Written()+min(settleKeys, d.options.Keys/10)); err != nil {
		return err
	}
	s := d.pauses.latestStep()
	d.view.printLine("longest time without an acknowledged write: %s%s", formatMillis(s.pause), stallNote(s))
	return nil
}

// verifyMeasurement stops the load, verifies the data, prints the results and checks the pauses.
func (d *demo) verifyMeasurement(ctx context.Context) error {
	if err := d.load.Finish(); err != nil {
		return fmt.Errorf("a write failed: %w", err)
	}
	if err := d.verify(ctx); err != nil {
		return err
	}
	if _, unknown := d.load.Results(); unknown > 0 {
		return lossf("%d writes ended with an unknown outcome", unknown)
	}
	return d.checkPauses()
}

// checkPauses fails if --strict is set and a pause was too long.
func (d *demo) checkPauses() error {
	if s, found := d.pauses.worstOverTarget(d.pauseTarget); found && d.options.Strict {
		return fmt.Errorf("nothing was lost, but in step %q no write was acknowledged for %s, although this machine "+
			"itself never stalled for longer than %s (writes should pause for at most %s)",
			s.name, formatMillis(s.pause), formatMillis(s.stall), formatMillis(d.pauseTarget))
	}
	return nil
}
