package seglog

import (
	"errors"
	"unsafe"

	"github.com/oarlock/oarlock/internal/store/storedir"
)

// directAppender writes batches with direct I/O, bypassing the page cache, as long as they fit into the newest
// segment's file. A direct write must cover whole disk blocks. The appender therefore rewrites the durable bytes that
// precede the batch in its first disk block, as the kernel does for a page, and pads the last one with zeros. Direct
// and buffered writes thus produce the same format (design/storage.md#direct-writes).
//
// Log.writeMu guards the appender.
type directAppender struct {
	seg      *segment            // the segment that the other fields describe
	file     storedir.DirectFile // seg, opened for direct I/O; nil if seg is written through the page cache
	fileSize int64
	end      int64                      // the file offset at which the next batch must begin
	partial  [storedir.DirectBlock]byte // the bytes from the last disk block boundary up to end
	memory   []byte                     // an aligned buffer, in which a batch is built if it fits
	huge     *storedir.HugePages        // memory for large batches; never replaced, because Log.batch may still refer to it

	reported, reportedDirect bool // whether reportDirect has ever logged, and the last value that it logged
}

// reportDirect logs whether the disk accepts direct writes, on the first call and whenever that changes. It is not
// called if the log falls back to buffered writes only because the file must grow or the disk is full.
func (l *Log) reportDirect(direct bool) {
	if d := &l.direct; !d.reported || d.reportedDirect != direct {
		d.reported, d.reportedDirect = true, direct
		l.options.Logger.Info("seglog: write mode", "dir", l.segmentDir, "direct_io", direct)
	}
}

// batchBuffer returns an empty buffer for the next batch. A batch that fits into it is written without being copied.
func (d *directAppender) batchBuffer() []byte {
	if d.file == nil || len(d.memory) == 0 || len(d.memory) > batchBufferBytesMax {
		d.memory = nil
		return nil
	}
	begin := d.end % storedir.DirectBlock
	return d.memory[begin:begin]
}

// hugeBatchBytesMin is the size of a batch from which the appender uses huge pages. They take at least 2 MiB of memory.
const hugeBatchBytesMin = 128 << 10

// growMemory replaces d.memory with a buffer of at least the given size.
func (d *directAppender) growMemory(size int) {
	if size < hugeBatchBytesMin || size > batchBufferBytesMax {
		d.memory = storedir.AlignedBytes((size + size/4) &^ (storedir.DirectBlock - 1))
		return
	}
	if d.huge == nil {
		d.huge = storedir.NewHugePages(batchBufferBytesMax)
	}
	d.memory = d.huge.Bytes
}

// appendDirect durably writes b at the end of the newest segment. If it returns false and no error, the caller must write
// b through the page cache.
func (l *Log) appendDirect(head *segment, b []byte) (written bool, err error) {
	d, at := &l.direct, head.usedBytes
	if d.seg != head {
		if err := l.openDirect(head); err != nil {
			return false, err
		}
	}
	begin := int(at % storedir.DirectBlock)
	size := (begin + len(b) + storedir.DirectBlock - 1) &^ (storedir.DirectBlock - 1)
	if d.file == nil || at != d.end || at-int64(begin)+int64(size) > d.fileSize {
		return false, d.close() // Use buffered writes for this segment: growing it may need reserved space.
	}
	if size > len(d.memory) {
		d.growMemory(size)
	}
	whole := d.memory[:size]
	if unsafe.SliceData(b) != &whole[begin] {
		copy(whole[begin:], b)
	}
	copy(whole, d.partial[:begin])
	clear(whole[begin+len(b):])
	if _, err := d.file.WriteAt(whole, at-int64(begin)); storedir.MayRepeatBuffered(err) {
		copy(b, whole[begin:]) // Restore b, which may overlap the memory that was changed above.
		if !storedir.IsDiskFull(err) {
			l.reportDirect(false)
		}
		return false, d.close()
	} else if err != nil {
		return false, err
	}
	l.reportDirect(true)
	d.end += int64(len(b))
	copy(d.partial[:], whole[(begin+len(b))&^(storedir.DirectBlock-1):])
	return true, nil
}

// openDirect closes the appender's file and opens the given segment for direct writes. If direct I/O is unavailable,
// l.direct.file stays nil.
func (l *Log) openDirect(head *segment) error {
	d := &l.direct
	if err := d.close(); err != nil {
		return err
	}
	d.seg, d.end = head, head.usedBytes
	if d.file = storedir.OpenDirect(l.fs, head.path); d.file == nil {
		l.reportDirect(false)
		return nil
	}
	info, err := head.file.Stat()
	if err == nil {
		d.fileSize = info.Size()
		begin := d.end % storedir.DirectBlock
		err = l.readAt(head, d.partial[:begin], d.end-begin)
	}
	if err != nil {
		return errors.Join(err, d.close())
	}
	return nil
}

func (d *directAppender) close() error {
	file := d.file
	d.file = nil
	if file == nil {
		return nil
	}
	return file.Close()
}
