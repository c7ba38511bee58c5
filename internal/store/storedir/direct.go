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

// DirectFile writes past the page cache (decision 95). WriteAt returns when the bytes are durable. Its arguments must be
// aligned to DirectBlock.
type DirectFile interface {
	io.WriterAt
	io.Closer
}

// DirectFS is an optional interface of a file system.
type DirectFS interface {
	// OpenDirect opens an existing file. Any error means that the caller should write through the page cache.
	OpenDirect(name string) (DirectFile, error)
}

// OpenDirect returns nil if the file cannot be written directly.
func OpenDirect(f vfs.FS, name string) DirectFile {
	if direct, ok := WithoutReserve(f).(DirectFS); ok {
		if file, err := direct.OpenDirect(name); err == nil {
			return file
		}
	}
	return nil
}

// MayRepeatBuffered reports whether a direct write that failed with err may be repeated through the page cache. EINVAL
// means that the device needs another alignment. After a full disk, the buffered write can use the reserve. Unlike a failed
// sync, neither leaves pages in the cache that pass for durable.
func MayRepeatBuffered(err error) bool { return errors.Is(err, syscall.EINVAL) || IsDiskFull(err) }

// AlignedBytes returns size zero bytes that begin at a multiple of DirectBlock.
func AlignedBytes(size int) []byte {
	b := make([]byte, size+DirectBlock)
	skip := int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) % DirectBlock)
	return b[skip : skip+size : skip+size]
}
