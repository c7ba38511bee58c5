package main

// #include "internal.h"
import "C"

import (
	"unsafe"

	"github.com/oarlock/oarlock/capi/internal/goheap"
)

// heapBytes is a size that Go allocates on its heap.
const heapBytes = 1 << 20

// LeakSanitizer, which is a part of AddressSanitizer, looks for pointers to what was allocated in C, but not in Go's heap, where
// the log keeps some. So it is told where that heap is.
func init() {
	if C.oar_leaks_are_searched() {
		heap := uintptr(unsafe.Pointer(unsafe.SliceData(make([]byte, heapBytes))))
		begin, end := goheap.Region(uint64(heap), uint64(C.oar_vdso()))
		C.oar_pointers_are_in(C.uintptr_t(begin), C.uintptr_t(end))
	}
}
