package main

// #include "internal.h"
import "C"

import (
	"unsafe"

	"github.com/oarlock/oarlock/capi/internal/goheap"
)

// heapBytes is large enough that Go allocates a slice of this size on its heap.
const heapBytes = 1 << 20

// LeakSanitizer, a part of AddressSanitizer, reports C memory to which it finds no pointer. It does not search Go's
// heap, where the log keeps such pointers. So init registers that heap as a root region.
func init() {
	if C.oar_has_leak_sanitizer() {
		heap := uintptr(unsafe.Pointer(unsafe.SliceData(make([]byte, heapBytes))))
		begin, end := goheap.Region(uint64(heap), uint64(C.oar_vdso()))
		C.oar_register_root_region(C.uintptr_t(begin), C.uintptr_t(end))
	}
}
