package main

/*
#include "internal.h"
*/
import "C"

import (
	"unsafe"

	"github.com/oarlock/oarlock/statemachine"
)

// entryBuffer is the C memory in which the application receives a batch: first the oar_entry structs, then their
// commands. The buffer is reused, because a state machine executes one batch at a time.
type entryBuffer struct {
	at    unsafe.Pointer
	size  uintptr
	exact bool // allocate no spare bytes, so that a sanitizer detects reads past the end
}

// keptBufferBytesMax is the size of the largest buffer that is kept for the next batch.
const keptBufferBytesMax = 4 << 20

// levelOfEmptyStrings is the level from which an empty command is "". With NULL, one such command would crash every server whose
// program reads commands as text.
const levelOfEmptyStrings = 4

const entryBytes = unsafe.Sizeof(C.oar_entry{})

// fill copies the entries into the buffer for a callback, each command with a zero byte after it. The address is valid until
// the next call.
func (f *entryBuffer) fill(entries []statemachine.Entry) *C.oar_entry {
	at, _ := f.layOut(entries, 1)
	return at
}

// fillConcatenated is like fill, for a work item. Bindings find its commands by their lengths, so only the last one has a
// zero byte. The size does not count that byte.
func (f *entryBuffer) fillConcatenated(entries []statemachine.Entry) (at *C.oar_entry, size uintptr) {
	return f.layOut(entries, 0)
}

// layOut copies the entries, and leaves gap bytes after each command.
func (f *entryBuffer) layOut(entries []statemachine.Entry, gap uintptr) (at *C.oar_entry, size uintptr) {
	head := uintptr(len(entries)) * entryBytes
	need := head + 1 - gap
	for i := range entries {
		need += uintptr(len(entries[i].Command)) + gap
	}
	if need > f.size || f.size > keptBufferBytesMax && need <= keptBufferBytesMax {
		f.free()
		f.size = max(need, 1)
		if !f.exact {
			f.size = max(need, 64<<10)
		}
		// C.malloc never returns nil: Go ends the process if memory runs out.
		f.at = C.malloc(C.size_t(f.size))
	}
	list := unsafe.Slice((*C.oar_entry)(f.at), len(entries))
	bytes := unsafe.Slice((*byte)(f.at), need)
	for i := range entries {
		e := &entries[i]
		list[i] = C.oar_entry{
			index: C.uint64_t(e.Index), term: C.uint64_t(e.Term), time: C.int64_t(e.Time), command_len: C.size_t(len(e.Command)),
			level: C.uint64_t(e.Level),
		}
		replaysAsNull := e.Level != 0 && e.Level < levelOfEmptyStrings // A program may test for NULL.
		if len(e.Command) > 0 || gap > 0 && !replaysAsNull {
			list[i].command = unsafe.Pointer(&bytes[head])
		}
		head += putWithZero(bytes[head:], e.Command) - 1 + gap
	}
	return (*C.oar_entry)(f.at), head
}

// putWithZero copies b and a zero byte, and returns the number of bytes that it has written. C programs read such bytes
// as text, with functions that ignore the length (design/bindings.md#callbacks).
func putWithZero(to, b []byte) uintptr {
	to[copy(to, b)] = 0
	return uintptr(len(b)) + 1
}

// withZero returns a copy of b that is followed by a zero byte.
func withZero(b []byte) []byte {
	copied := make([]byte, len(b)+1)
	return copied[:copy(copied, b)]
}

func (f *entryBuffer) free() {
	C.free(f.at)
	f.at, f.size = nil, 0
}

// resultChunkBytes is the size of an allocation that small results share. It is small, because a session that caches
// one result keeps the whole allocation alive.
const resultChunkBytes = 4 << 10

// resultsFromC copies concatenated results out of C memory.
func resultsFromC(results [][]byte, lengths []uint32, bytes []byte) {
	var chunk []byte
	for i, n := range lengths {
		from := bytes[:n]
		bytes = bytes[n:]
		switch {
		case n == 0:
			results[i] = nil
		case n > resultChunkBytes/4:
			results[i] = append([]byte(nil), from...)
		default:
			if cap(chunk)-len(chunk) < int(n) {
				chunk = make([]byte, 0, min(resultChunkBytes, len(from)+len(bytes)))
			}
			at := len(chunk)
			chunk = append(chunk, from...)
			results[i] = chunk[at:len(chunk):len(chunk)]
		}
	}
}
