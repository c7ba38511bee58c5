//go:build (amd64 || arm64) && gc && !purego

package prefetch

import "unsafe"

// lines prefetches the cache lines that contain the size bytes at p.
//
//go:noescape
func lines(p unsafe.Pointer, size uintptr)
