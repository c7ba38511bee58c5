// Package goheap locates Go's heap for LeakSanitizer. It has no C code, so its tests need no build of the C library.
package goheap

const (
	arenaBytes    = 64 << 20
	searchedBytes = 64 << 30
	vdsoBytes     = 1 << 20 // more than the kernel's pages beside the vDSO take
)

// Region returns the region in which Go's heap is and will grow, for an address in it. The heap begins at a random address and
// grows upwards in arenas of 64 MiB; the address may be in the second one. What is further below may be the sanitizer's own
// memory, which takes it minutes to search. The kernel's pages below the vDSO count as readable, but reading them can end
// the process, so the region does not contain them.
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
