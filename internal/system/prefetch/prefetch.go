// Package prefetch asks the processor to load memory into its cache, without waiting for it. Code that follows one
// pointer after another waits for each cache miss in turn, whereas prefetched lines arrive together.
//
// A prefetch is only a hint. It is not a read, so it cannot fault, and it does not race with other goroutines.
package prefetch

import "unsafe"

// sliceBytesMax limits how many bytes of a slice are prefetched, unless a single element is larger.
const sliceBytesMax = 256

// Value prefetches what p points to. p may be nil.
func Value[T any](p *T) {
	if p != nil {
		lines(unsafe.Pointer(p), unsafe.Sizeof(*p))
	}
}

// Start prefetches the first elements of s. For a short slice, this includes the element that the next append will write.
func Start[T any](s []T) {
	if cap(s) > 0 {
		p := unsafe.SliceData(s)
		size := unsafe.Sizeof(*p)
		lines(unsafe.Pointer(p), min(uintptr(min(cap(s), len(s)+1))*size, max(size, sliceBytesMax)))
	}
}

// End prefetches the last element of s, and the one that append will write.
func End[T any](s []T) { Start(s[max(0, len(s)-1):]) }

// String prefetches the start of s.
func String(s string) {
	if s != "" {
		lines(unsafe.Pointer(unsafe.StringData(s)), 1)
	}
}
