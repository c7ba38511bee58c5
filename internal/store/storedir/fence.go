package storedir

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/persistentlog"
)

// Fence permanently records a store's first failure. After a failure, the store must not write to disk or report
// anything as durable: a failed fsync leaves the kernel's cache in an unknown state, so a later successful fsync does
// not prove that the data was written (Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020).
//
// A Fence is safe for concurrent use.
type Fence struct {
	name   string
	logger *slog.Logger
	failed atomic.Bool
	// closing is true once the store is being closed, so writes stop waiting for free space.
	closing atomic.Bool

	mu       sync.Mutex
	cause    error
	inFlight []*Operation
}

// Operation is a file system call in progress.
type Operation struct {
	name, path string
	since      time.Time
}

// NewFence returns a Fence with no recorded failure.
func (k Kind) NewFence(logger *slog.Logger) *Fence { return &Fence{name: k.Name, logger: logger} }

// Fail marks the store as failed, which blocks further writes. Only the first failure is recorded.
func (f *Fence) Fail(op, path string, err error) {
	f.mu.Lock()
	first := f.cause == nil
	if first {
		f.cause = err
		if prefix := op + " " + path + ": "; !strings.HasPrefix(fmt.Sprint(err), prefix) { // Package os adds the same prefix.
			f.cause = fmt.Errorf("%s%w", prefix, err)
		}
		f.failed.Store(true)
	}
	f.mu.Unlock()
	if first {
		f.logger.Error(f.name+": the store accepts no more writes after a failure", "op", op, "path", path, "error", err)
	}
}

// Failed reports whether the store has failed.
func (f *Fence) Failed() bool { return f.failed.Load() }

// Cause returns the first failure, or nil.
func (f *Fence) Cause() error {
	if !f.failed.Load() {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.cause
}

// Check returns nil if the store has not failed. Otherwise the error matches both ErrFenced and the first failure.
func (f *Fence) Check() error {
	cause := f.Cause()
	if cause == nil {
		return nil
	}
	advice := "check the disk"
	if errno.Is(cause, syscall.ENOSPC) {
		advice = "free space on the file system of that path"
	}
	return fmt.Errorf("%w: %w (%s, then start the server again)", persistentlog.ErrFenced, cause, advice)
}

// Begin records the start of a file system call. Pass the result to End when the call returns.
func (f *Fence) Begin(op, path string) *Operation {
	o := &Operation{name: op, path: path, since: time.Now()}
	f.mu.Lock()
	f.inFlight = append(f.inFlight, o)
	f.mu.Unlock()
	return o
}

// End records that a call registered with Begin has returned.
func (f *Fence) End(o *Operation) {
	f.mu.Lock()
	if at := slices.Index(f.inFlight, o); at >= 0 {
		f.inFlight = slices.Delete(f.inFlight, at, at+1)
	}
	f.mu.Unlock()
}

// Do runs call, which modifies the file system, unless the store has already failed. If call fails, Do marks the store
// as failed. In both cases the error matches ErrFenced.
func (f *Fence) Do(op, path string, call func() error) error {
	if f.failed.Load() {
		return f.Check()
	}
	o := f.Begin(op, path)
	err := call()
	f.End(o)
	if err != nil {
		f.Fail(op, path, err)
		return f.Check()
	}
	return nil
}

// Idle reports whether all file system calls have returned.
func (f *Fence) Idle() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.inFlight) == 0
}

// DescribeInFlight returns a description of the file system calls that are still in progress.
func (f *Fence) DescribeInFlight() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.inFlight) == 0 {
		return "no file system call is in progress"
	}
	var names []string
	for _, o := range f.inFlight {
		names = append(names, fmt.Sprintf("%s %s for %s", o.name, o.path, time.Since(o.since).Round(time.Millisecond)))
	}
	return strings.Join(names, "; ")
}

// CloseWithTimeout runs closeStore and waits up to timeout for it to finish. On timeout, the error lists the file
// system calls that are still in progress.
func (f *Fence) CloseWithTimeout(dir string, timeout time.Duration, closeStore func() error) error {
	f.closing.Store(true)
	done := make(chan error, 1)
	go func() { done <- closeStore() }()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
		return fmt.Errorf("%s: cannot close %s: timed out after %s: %s", f.name, dir, timeout, f.DescribeInFlight())
	}
}

// WrapCloseError adds the package name and directory to an error from closing the store. It returns nil if err is nil.
func (f *Fence) WrapCloseError(dir string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: cannot close %s: %w", f.name, dir, err)
	}
	return nil
}
