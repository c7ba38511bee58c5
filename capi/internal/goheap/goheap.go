// Package goheap locates Go's heap for LeakSanitizer. It has no C code, so its tests need no build of the C library.
package goheap

const (
	arenaBytes    = 64 << 20
	searchedBytes = 64 << 30
	vdsoBytes     = 1 << 20 // more than the size of the kernel's pages next to the vDSO
)

// Region returns the address range that Go's heap occupies and will grow into, given one address in the heap. The heap
// begins at a random address and grows upwards in arenas of 64 MiB, and the given address may be in the second arena.
// The range starts no lower, because the memory below may be the sanitizer's own, which takes minutes to search. The
// range also excludes the kernel's pages below the vDSO: they are mapped as readable, but reading them can end the
// process.
func Region(heap, vdso uint64) (begin, end uint64) {
	begin = (heap/arenaBytes - 1) * arenaBytes
	end = begin + searchedBytes
	switch {
	case vdso == 0 || vdso+vdsoBytes <= begin || end <= vdso-vdsoBytes:
		return begin, end
	case vdso < heap:
		return vdso + vdsoBytes, end
	default:
		return begin, vdso - vdsoBytes
	}
}
