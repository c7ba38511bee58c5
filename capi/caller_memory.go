package main

/*
#include <stddef.h>
*/
import "C"

import "unsafe"

// callersItems returns a slice that points into the caller's memory. The C half must have passed the pointer through
// OAR_FOR_GO. Without this check, a place that lacks that would pass all tests, and abort only a rare process.
func callersItems[T any](first *T, count C.size_t) []T {
	if count == 0 && first != nil {
		panic("a caller's pointer with the length 0 has reached Go")
	}
	return unsafe.Slice(first, count)
}

// callersBytes is like callersItems, for a buffer.
func callersBytes(at unsafe.Pointer, n C.size_t) []byte { return callersItems((*byte)(at), n) }
