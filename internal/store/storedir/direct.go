package storedir

import (
	"errors"
	"io"
	"syscall"
	"unsafe"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// DirectBlock is the alignment of a direct write's offset, length and memory.
const DirectBlock = 4096

// DirectFile is a file whose writes bypass the page cache (design/storage.md#direct-writes). WriteAt returns when the
// bytes are durable. Its arguments must be aligned to DirectBlock.
type DirectFile interface {
	io.WriterAt
	io.Closer
}

// DirectFS is implemented by file systems that support direct I/O.
type DirectFS interface {
	// OpenDirect opens an existing file. Any error means that the caller should write through the page cache.
	OpenDirect(name string) (DirectFile, error)
}

// OpenDirect opens an existing file for direct I/O. It returns nil if that is not possible.
func OpenDirect(f vfs.FS, name string) DirectFile {
	if direct, ok := WithoutReserve(f).(DirectFS); ok {
		if file, err := direct.OpenDirect(name); err == nil {
			return file
		}
	}
	return nil
}

// MayRepeatBuffered reports whether a direct write that failed with err may be retried through the page cache. That is
// true for EINVAL (the device needs a different alignment) and for a full disk (a buffered write can use the reserved
// disk space). Unlike a failed sync, these errors leave no unwritten pages in the cache that appear to be durable.
func MayRepeatBuffered(err error) bool { return errors.Is(err, syscall.EINVAL) || IsDiskFull(err) }

// AlignedBytes returns a zeroed slice of the given size whose memory address is a multiple of DirectBlock.
func AlignedBytes(size int) []byte {
	return alignedPart(make([]byte, size+DirectBlock), size, DirectBlock)
}

// alignedPart returns the first size bytes of b that begin at a multiple of alignment.
func alignedPart(b []byte, size int, alignment uintptr) []byte {
	skip := int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) % alignment)
	return b[skip : skip+size : skip+size]
}

// HugePages is memory for large direct writes. The disk receives such a write as a list of physically contiguous pieces.
// Ordinary memory can have one for every 4 KiB, and a long list is split into several requests
// (design/storage.md#direct-writes).
type HugePages struct {
	// Bytes is aligned to DirectBlock. It and its slices are valid only while the HugePages is reachable.
	Bytes []byte
}
