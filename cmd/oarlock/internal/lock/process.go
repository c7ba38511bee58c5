//go:build unix

package lock

import (
	"context"
	bytecodec "encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/wire"
)

// The command of `oarlock lock` runs in the process group of a guard: a second oarlock process that kills the group at
// a deadline, which each renewal postpones. So the command stops in time even if the first process is paused or killed.

// Supported reports whether this system has process groups.
const Supported = true

// forwardedSignals are passed on to the command. The guard receives them too, and ignores them.
var forwardedSignals = []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2}

// sharedClock returns the time of a monotonic clock that all processes of this machine share.
func sharedClock() (time.Duration, error) {
	var now unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now)
	return time.Duration(now.Nano()), err
}

// RunGuard reads deadlines from standard input. It kills its process group when one passes, or when the input ends.
// It writes a line to output once the first deadline is set.
func RunGuard(output io.Writer) error {
	if os.Getenv("OARLOCK_GUARD") != strconv.Itoa(os.Getppid()) || unix.Getpgrp() != os.Getpid() {
		return ErrNotGuard
	}
	signal.Ignore(append(forwardedSignals, syscall.SIGTTIN, syscall.SIGTTOU)...)
	suspended := make(chan os.Signal, 1)
	signal.Notify(suspended, syscall.SIGTSTP)
	go func() {
		for range suspended { // undo Ctrl-Z: no shell knows this process group, so nothing else would resume it
			_ = syscall.Kill(0, syscall.SIGCONT)
		}
	}()
	kill := func() { _ = syscall.Kill(0, syscall.SIGKILL) } // Kill cannot fail, because this process is in the process group
	defer kill()
	timer := time.AfterFunc(time.Minute, kill)
	for ready := false; ; ready = true {
		var deadline time.Duration
		if err := bytecodec.Read(os.Stdin, bytecodec.BigEndian, &deadline); err != nil {
			return err
		}
		now, err := sharedClock()
		if timer.Reset(deadline - now); err == nil && !ready {
			_, err = fmt.Fprintln(output)
		}
		if err != nil {
			return err
		}
	}
}

// guard is a handle on the guard process, which kills the user's command if the lock is not renewed in time.
type guard struct {
	process   *exec.Cmd
	deadlines io.Writer
}

// startGuard starts a guard process with the given deadline, and waits until it is ready.
func startGuard(deadline time.Time) (*guard, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	g := &guard{process: exec.Command(self, "lock", "--"+GuardFlag)}
	g.process.Env = append(os.Environ(), "OARLOCK_GUARD="+strconv.Itoa(os.Getpid()))
	g.process.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if g.deadlines, err = g.process.StdinPipe(); err != nil {
		return nil, err
	}
	ready, err := g.process.StdoutPipe()
	if err == nil {
		err = g.process.Start()
	}
	if err != nil {
		return nil, err
	}
	if err = g.postpone(deadline); err == nil {
		_, err = ready.Read(make([]byte, 1))
	}
	if err != nil {
		g.close()
		return nil, err
	}
	return g, nil
}

func (g *guard) postpone(deadline time.Time) error {
	now, err := sharedClock() // a pause after this line makes the deadline earlier, never later
	if err != nil {
		return err
	}
	return bytecodec.Write(g.deadlines, bytecodec.BigEndian, now+time.Until(deadline))
}

// signal sends a signal to the process group, and ignores errors. The group's id cannot be reused before close, so an
// error only means that no process is left.
func (g *guard) signal(s syscall.Signal) { _ = syscall.Kill(-g.process.Process.Pid, s) }

// close kills the guard's process group.
func (g *guard) close() {
	g.signal(syscall.SIGKILL)
	_ = g.process.Wait() // the error only reports the SIGKILL
}

// start starts the command in the guard's process group. An interactive command gets the terminal until restore is called.
func (g *guard) start(r Request, token uint64) (_ *exec.Cmd, restore func(), _ error) {
	command := exec.Command(r.Command[0], r.Command[1:]...)
	outputIsTerminal := r.ShareStreams(command)
	command.Env = append(os.Environ(), "OARLOCK_TOKEN="+strconv.FormatUint(token, 10))
	foreground, err := unix.IoctlGetInt(unix.Stdin, unix.TIOCGPGRP)
	interactive := err == nil && foreground == unix.Getpgrp() && outputIsTerminal
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: g.process.Process.Pid, Foreground: interactive, Ctty: unix.Stdin}
	return command, func() {
		if interactive {
			signal.Ignore(syscall.SIGTTOU)
			_ = unix.IoctlSetPointerInt(unix.Stdin, unix.TIOCSPGRP, foreground) // it fails only if the terminal is gone
		}
	}, command.Start()
}

// run runs the command while the lock is held. When it returns, the whole process group has been killed.
func (l *lock) run(interrupt context.Context, token uint64) (int, error) {
	signals := make(chan os.Signal, len(forwardedSignals))
	signal.Notify(signals, forwardedSignals...)
	defer signal.Stop(signals)
	g, err := startGuard(l.at(killAt))
	if err != nil {
		return 0, wire.Reword(ErrCannotRun, "cannot start the process that guards the command: %v", err)
	}
	defer g.close()
	if interrupt.Err() != nil {
		return 0, fmt.Errorf("the command was not started: %w", context.Cause(interrupt))
	}
	if !time.Now().Before(l.at(terminateAt)) {
		return 0, wire.Reword(ErrLost, "the lock %q was about to expire, so the command was not started; raise --ttl", l.Name)
	}
	command, restoreTerminal, err := g.start(l.Request, token)
	defer restoreTerminal()
	if err != nil {
		return 0, wire.Reword(ErrCannotRun, "%v", err)
	}
	if lost := l.supervise(g, command, signals); lost != nil {
		return 0, wire.Reword(ErrLost, "the lock %q was lost, so the command was stopped: %v", l.Name, lost)
	}
	status, _ := command.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return 128 + int(status.Signal()), nil
	}
	return status.ExitStatus(), nil
}

// supervise renews the lock until the command has exited. It returns why the command had to be stopped, or nil.
func (l *lock) supervise(g *guard, command *exec.Cmd, signals <-chan os.Signal) error {
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer cancel()
	renewals, first := make(chan renewal), l.at(renewAt)
	report := func(r renewal) {
		select {
		case renewals <- r:
		case <-ctx.Done():
		}
	}
	tasks.Go(func() { l.keepRenewing(ctx, first, report) })
	tasks.Go(func() { l.watchKey(ctx, report) })
	tasks.Go(func() { _ = command.Wait(); cancel() }) // the caller reads the status from ProcessState
	kill := func() {
		g.signal(syscall.SIGKILL)
		_ = command.Process.Kill() // the command may have left the process group; an error means it has exited
	}
	overdue := time.NewTimer(time.Until(l.at(terminateAt)))
	defer overdue.Stop()
	failure := errors.New("it could not be renewed in time")
	for cause := failure; ; {
		select {
		case <-ctx.Done():
			if time.Now().Before(l.at(killAt)) {
				return nil
			}
			return cause // this process was paused past the deadline, so the guard killed the command
		case s := <-signals:
			g.signal(s.(syscall.Signal))
		case <-overdue.C:
			g.signal(syscall.SIGTERM)
			stop := time.AfterFunc(time.Until(l.at(killAt)), kill)
			<-ctx.Done()
			stop.Stop()
			return cause
		case r := <-renewals:
			if r.err == nil {
				if r.err = g.postpone(r.sent.Add(l.TTL / 100 * killAt)); r.err == nil {
					l.renewedAt, cause = r.sent, failure
					overdue.Reset(time.Until(l.at(terminateAt)))
					continue
				}
			}
			if cause = fmt.Errorf("%w: %w", failure, r.err); errors.Is(r.err, errTaken) {
				kill()
				<-ctx.Done()
				return r.err
			}
		}
	}
}
