//go:build linux

package world

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// launch starts the oarlock command on m.
func (w *world) launch(m *virtual.Machine, name string, args ...string) *virtual.Process {
	return m.Start(name, func() int { return w.command(args) })
}

func (w *world) begin(args ...string) *virtual.Process {
	w.result.Commands++
	w.noteCommand(args)
	w.logf("  oarlock %s", strings.Join(args, " "))
	return w.launch(w.operator, args[0], args...)
}

// await waits for p to exit. If the exit status is not 0, it returns an error with the last lines of p's output.
func (w *world) await(p *virtual.Process) error {
	limit := time.NewTimer(90 * time.Minute) // The upload of a rollback may take an hour.
	defer limit.Stop()
	select {
	case <-p.Done:
	case <-limit.C:
		w.fail(ruleProgress, p.Name+" does not end", lastLines(p))
	}
	if p.Status != 0 {
		return fmt.Errorf("status %d: %s", p.Status, lastLines(p))
	}
	return nil
}

func lastLines(p *virtual.Process) string {
	lines := strings.Split(p.Output(), "\n")
	return strings.Join(lines[max(0, len(lines)-16):], "\n")
}

// try runs a command once.
func (w *world) try(args ...string) (output string, err error) {
	p := w.begin(args...)
	if err = w.await(p); err != nil {
		w.logf("    %.300s", strings.ReplaceAll(w.shorten(err.Error()), "\n", " | "))
	}
	// After a fault or with a wrong clock, a group can seem to end early. The ledger still judges the restored state.
	isEarlyEnd := err != nil && strings.Contains(p.Output(), archive.ErrEndsEarly.Error())
	if isEarlyEnd && !w.faultless && !slices.Contains(args, "--partial") {
		return w.try(append(slices.Clip(args), "--partial")...)
	}
	return p.Output(), err
}

// tryPatiently runs a command once, and gives it at least taskMax. No default suits every environment, so a command that
// outlasts its default --timeout only counts as late.
func (w *world) tryPatiently(args ...string) (output string, err error) {
	task := taskOf(args)
	usual, hasTimeout := DefaultTimeouts[task]
	limitsOneServer := task == "oarlock status" || task == "oarlock join" // They would wait that long for a stopped server.
	if !hasTimeout || limitsOneServer || usual >= w.taskMax() || slices.Contains(args, "--timeout") {
		return w.try(args...)
	}
	w.result.Extended++
	began := w.Elapsed()
	output, err = w.try(append(slices.Clip(args), "--timeout", w.taskMax().String())...)
	if took := w.Elapsed() - began; took > usual {
		w.logf("    late: it took %v, and its default is %v", took.Round(time.Millisecond), usual)
		w.result.Late = append(w.result.Late, task)
	}
	return output, err
}

// taskOf names a command without its arguments, such as "member add".
func taskOf(args []string) string {
	return "oarlock " + strings.Join(args[:slices.IndexFunc(args, func(a string) bool { return strings.ContainsAny(a, "/-") })], " ")
}

// doneRefusals maps a command to the error that it prints if an earlier, interrupted invocation has already done the work.
var doneRefusals = map[string]string{
	"oarlock shards delete": "no such shard set",
	"oarlock member remove": "is not a member",
}

// repeat retries a command for up to taskMax, until it succeeds or reports that its work was already done.
func (w *world) repeat(args ...string) (output string, err error) {
	err = w.eventually(func() (err error) {
		w.requireRunning(w.cluster.servers...)
		output, err = w.tryPatiently(args...)
		if refusal, ok := doneRefusals[taskOf(args)]; ok && strings.Contains(output, refusal) {
			return nil
		}
		if w.startsAtLevel1 && strings.Contains(output, "the backup's indexes come from a clock") {
			w.finalizeLevel2() // The error asks for that level.
		}
		return err
	})
	return output, err
}

// must retries a command as repeat does, and fails the run if the command never succeeds. In a run without
// faults, the first attempt must succeed.
func (w *world) must(args ...string) (output string) {
	if w.faultless {
		output, err := w.tryPatiently(args...)
		w.require(err, ruleProgress, taskOf(args))
		return output
	}
	output, err := w.repeat(args...)
	w.require(err, ruleProgress, taskOf(args))
	return output
}

// attempt runs a command once, usually during a fault, and sometimes interrupts it.
func (w *world) attempt(args ...string) error {
	if w.faultless {
		w.service.stir()
		time.Sleep(w.upTo(time.Second))
		w.must(args...)
		return nil
	}
	faultEnded := make(chan struct{})
	go func() {
		defer close(faultEnded)
		if !w.oneIn(3) {
			time.Sleep(w.upTo(time.Second))
			w.injectFault()
		}
	}()
	w.service.stir()
	time.Sleep(w.upTo(time.Second))
	p := w.begin(args...)
	if w.oneIn(5) {
		signal := pick[os.Signal](w, os.Interrupt, os.Interrupt, syscall.SIGKILL)
		defer time.AfterFunc(w.upTo(time.Second), func() { w.logf("    %v", signal); p.Signal(signal) }).Stop()
	}
	err := w.await(p)
	if err != nil {
		w.logf("    %.300s", strings.ReplaceAll(w.shorten(err.Error()), "\n", " | "))
	}
	<-faultEnded
	return err
}

// perform runs a command, usually during a fault, and retries it until it succeeds. Sometimes it runs a successful
// command a second time.
func (w *world) perform(args ...string) {
	if w.attempt(args...) != nil {
		w.must(args...)
	} else if w.mishap(8) {
		_, _ = w.try(args...) // The second run may be refused. Later checks detect any harm that it does.
	}
}

// refused runs a command that is an operator's mistake, and fails the run if the command succeeds.
func (w *world) refused(args ...string) {
	if output, err := w.try(args...); err == nil {
		w.fail(rulePolicy, taskOf(args)+" accepts a mistake", errors.New(output))
	}
}
