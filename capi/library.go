package main

/*
#include "internal.h"
*/
import "C"

import (
	"context"
	"errors"
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

// closer is an open server, client or cluster.
type closer interface{ close() error }

// openObjects holds everything that oar_shutdown must close.
var openObjects struct {
	mu  sync.Mutex
	all map[closer]struct{}
}

func registerOpen(c closer) {
	openObjects.mu.Lock()
	defer openObjects.mu.Unlock()
	if openObjects.all == nil {
		openObjects.all = make(map[closer]struct{})
	}
	openObjects.all[c] = struct{}{}
}

func unregisterOpen(c closer) {
	openObjects.mu.Lock()
	defer openObjects.mu.Unlock()
	delete(openObjects.all, c)
}

//export oargo_shutdown
func oargo_shutdown(timeout C.int64_t, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		openObjects.mu.Lock()
		var all []closer
		for c := range openObjects.all {
			all = append(all, c)
		}
		openObjects.mu.Unlock()
		ended := make(chan error, len(all))
		for _, c := range all {
			go func() {
				var err error
				defer func() {
					if r := recover(); r != nil {
						err = panicError(r)
					}
					ended <- err
				}()
				err = c.close()
			}()
		}
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		var errs []error
		for range all {
			select {
			case err := <-ended:
				errs = append(errs, err)
			case <-ctx.Done():
				return fail(errors.Join(errTimeout, errors.New("some servers or clients are still closing")), C.OAR_ERR_TIMEOUT)
			}
		}
		return fail(errors.Join(errs...), C.OAR_ERR_IO)
	})
}

// timeoutContext returns a context that ends after a timeout in nanoseconds. A negative timeout never expires.
func timeoutContext(timeout C.int64_t) (context.Context, context.CancelFunc) {
	if timeout < 0 {
		return context.WithCancel(context.Background())
	}
	return context.WithTimeout(context.Background(), time.Duration(timeout))
}

//export oargo_runtime_configure
func oargo_runtime_configure(gcPercent C.int32_t, memory C.int64_t, processors C.int32_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	if gcPercent > 0 {
		debug.SetGCPercent(int(gcPercent))
	}
	if memory > 0 {
		debug.SetMemoryLimit(int64(memory))
	}
	if processors > 0 {
		runtime.GOMAXPROCS(int(processors))
	}
	return C.OAR_OK
}

//export oargo_goroutines
func oargo_goroutines() C.uint32_t { return C.uint32_t(runtime.NumGoroutine()) }
