package main

/*
#include "internal.h"
*/
import "C"

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/server"
)

// runInBackground runs a long operation on a library thread. An application thread must not run it, because such a
// thread blocks its signals while it runs Go code. The application thread waits for the task in C, so the arguments
// that f uses stay valid. The goroutine is locked to its thread, because f records its failure in thread-local storage.
func runInBackground(task *C.struct_oar_task, f func() C.oar_status) {
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		var status C.oar_status
		defer func() { C.oar_task_complete(task, status) }()
		defer recoverAsStatus(&status)
		status = f()
	}()
}

// runTask is like runInBackground for a function that returns an error. An unrecognized error gets the status `otherwise`.
func runTask(task *C.struct_oar_task, f func() error, otherwise C.oar_status) {
	runInBackground(task, func() C.oar_status { return fail(f(), otherwise) })
}

// taskGroup tracks the goroutines that must end before a server or a client is closed.
type taskGroup struct {
	mu      sync.Mutex // orders running.Go before running.Wait
	ctx     context.Context
	cancel  context.CancelCauseFunc
	running sync.WaitGroup
}

func newTaskGroup() *taskGroup {
	g := new(taskGroup)
	g.ctx, g.cancel = context.WithCancelCause(context.Background())
	return g
}

// start runs f on a new goroutine. Calling stop cancels f's context. start returns false if stop has already been called.
func (g *taskGroup) start(f func(context.Context)) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() != nil {
		return false
	}
	g.running.Go(func() { f(g.ctx) })
	return true
}

// stop cancels the goroutines with server.ErrClosed and waits for them. It returns false if expired fires first.
func (g *taskGroup) stop(expired <-chan time.Time) bool {
	g.mu.Lock()
	g.cancel(server.ErrClosed)
	g.mu.Unlock()
	select {
	case <-chans.Go(g.running.Wait):
		return true
	case <-expired:
		return false
	}
}
