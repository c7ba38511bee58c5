package main

/*
#include "internal.h"
*/
import "C"

import "runtime"

// runInBackground runs a long operation on a library thread. An application thread must not run it, because such a
// thread blocks its signals while it runs Go code. The application thread waits for the task in C, so the arguments
// that f uses stay valid. The goroutine is locked to its thread, because f records its failure in thread-local storage.
func runInBackground(e *C.struct_oar_task, f func() C.oar_status) {
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		C.oar_task_complete(e, f())
	}()
}
