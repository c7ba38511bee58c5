//go:build unix

package lock

import (
	"context"
	"crypto/rand"
	bytecodec "encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/wire"
)

// The command of `oarlock lock` runs in the process group of a guard: a second oarlock process that kills the command at
// a deadline, which each renewal postpones. So the command stops in time even if the first process is paused or killed.

// Supported reports whether this system has process groups.
const Supported = true

// forwardedSignals are passed on to the command. The guard receives them too, and ignores them.
var forwardedSignals = []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2}

// ignoredSignals were ignored when the process started, as under nohup. Go reveals that only for SIGHUP and SIGINT.
// SIGINT is left out: a script's `&` always ignores it, and such scripts stop the command with `kill -INT`.
var ignoredSignals = slices.DeleteFunc([]os.Signal{syscall.SIGHUP}, func(s os.Signal) bool { return !signal.Ignored(s) })

// order is what the guard reads from its standard input.
type order struct {
	Deadline time.Duration // by sharedClock
	Command  int64         // as in tree
}

// sharedClock returns the time of a monotonic clock that all processes of this machine share.
func sharedClock() (time.Duration, error) {
	var now unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now)
	return time.Duration(now.Nano()), err
}

// RunGuard reads deadlines from standard input. It kills the command and itself when one passes, or when the input ends.
// It writes a line to output once the first deadline is set.
func RunGuard(output io.Writer, warn func(error)) error {
	mark := os.Getenv("OARLOCK_GUARD_MARK")
	if mark == "" || os.Getenv("OARLOCK_GUARD") != strconv.Itoa(os.Getppid()) || unix.Getpgrp() != os.Getpid() {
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
	var command atomic.Int64
	kill := sync.OnceFunc(func() { tree{guard: os.Getpid(), command: int(command.Load()), mark: mark}.kill(warn) })
	defer kill()
	timer := time.AfterFunc(time.Minute, kill)
	for ready := false; ; ready = true {
		var o order
		if err := bytecodec.Read(os.Stdin, bytecodec.BigEndian, &o); err != nil {
			return err
		}
		command.Store(o.Command)
		now, err := sharedClock()
		timer.Reset(o.Deadline - now)
		if err == nil && !ready {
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
	tree      tree
	killTree  func() // only the first call has an effect
}

// startGuard starts a guard process with the given deadline, and waits until it is ready.
func startGuard(r Request, deadline time.Time) (*guard, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	g := &guard{process: exec.Command(self, "lock", "--"+GuardFlag)}
	g.tree.mark = "OARLOCK_HOLDER_" + rand.Text() + "=1" // a lock within the command adds its own mark, and keeps this one
	g.killTree = sync.OnceFunc(func() { g.tree.kill(r.Warn) })
	g.process.Env = append(os.Environ(), "OARLOCK_GUARD="+strconv.Itoa(os.Getpid()), "OARLOCK_GUARD_MARK="+g.tree.mark)
	r.ShareStreams(g.process)
	g.process.Stdin, g.process.Stdout = nil, nil // the guard shares only standard error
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
	g.tree.guard = g.process.Process.Pid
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
	return bytecodec.Write(g.deadlines, bytecodec.BigEndian, order{now + time.Until(deadline), int64(g.tree.command)})
}

// close kills the guard's process group.
func (g *guard) close() {
	_ = syscall.Kill(-g.tree.guard, syscall.SIGKILL) // an error only means that no process is left
	_ = g.process.Wait()                             // the error only reports the SIGKILL
}

// start starts the command in the guard's process group. An interactive command gets the terminal until restore is called.
func (g *guard) start(r Request, token uint64) (command *exec.Cmd, restore func(), err error) {
	foreground, err := unix.IoctlGetInt(unix.Stdin, unix.TIOCGPGRP)
	interactive := err == nil && foreground == unix.Getpgrp()
	start := func(words []string) error {
		command = exec.Command(words[0], words[1:]...)
		interactive = r.ShareStreams(command) && interactive
		command.Env = append(os.Environ(), "OARLOCK_TOKEN="+strconv.FormatUint(token, 10), g.tree.mark)
		command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: g.tree.guard, Foreground: interactive, Ctty: unix.Stdin}
		return command.Start()
	}
	if err = start(r.Command); errors.Is(err, syscall.ENOEXEC) { // the shell runs a script that has no #! line
		err = start(append([]string{"/bin/sh", "-c", `exec "$0" "$@"`}, r.Command...))
	}
	return command, func() {
		if interactive {
			signal.Ignore(syscall.SIGTTOU)
			_ = unix.IoctlSetPointerInt(unix.Stdin, unix.TIOCSPGRP, foreground) // it fails only if the terminal is gone
		}
	}, err
}

// run runs the command while the lock is held. When it returns, the guard's process group has been killed. So has the
// whole tree, unless the command has ended by itself.
func (l *lock) run(interrupt context.Context, token uint64) (int, error) {
	signals := make(chan os.Signal, len(forwardedSignals))
	for _, s := range forwardedSignals {
		if !slices.Contains(ignoredSignals, s) {
			signal.Notify(signals, s)
		}
	}
	defer signal.Stop(signals)
	g, err := startGuard(l.Request, l.at(killAt))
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
	g.tree.command = command.Process.Pid
	_ = g.postpone(l.at(killAt)) // passes the process id; if this fails, so does the next renewal
	lost := l.supervise(g, command, signals)
	status, _ := command.ProcessState.Sys().(syscall.WaitStatus)
	if lost != nil || status.Signaled() || interrupt.Err() != nil {
		g.killTree()
	}
	if lost != nil {
		return 0, wire.Reword(ErrLost, "the lock %q was lost, so the command was stopped: %v", l.Name, lost)
	}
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
		g.killTree()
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
			g.tree.signalGroups(s.(syscall.Signal))
		case <-overdue.C:
			g.tree.terminate()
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
			cause = fmt.Errorf("%w: %w", failure, r.err)
			if provesLoss(r.err) {
				kill()
				<-ctx.Done()
				return r.err
			}
		}
	}
}
