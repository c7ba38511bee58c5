//go:build !linux || oarlock_portable

package storedir

// NewHugePages returns ordinary memory, because only Linux writes directly.
func NewHugePages(size int) *HugePages { return &HugePages{Bytes: AlignedBytes(size)} }
