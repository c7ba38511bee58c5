package seglog

import (
	"fmt"
	"strconv"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storefile"
)

const (
	segmentDirName = "segments"
	segmentSuffix  = ".segment"
	spareSuffix    = storefile.SpareSegmentSuffix
	tempSuffix     = ".tmp"
)

// segment is one file of the log.
type segment struct {
	number          uint64
	salt            uint64
	path            string
	firstSaveOffset int64 // the offset of the first batch after the checkpoint; set only for the newest segment
	usedBytes       int64 // the offset at which the last batch ends
	capacity        int64 // the size at which the log moves on to a new segment; set only for the newest segment

	// Log.mu guards the next three fields.
	liveBytes  int64 // the total size of the blocks that the index refers to
	liveBlocks int   // the number of blocks that the index refers to
	readers    int   // the number of reads in progress; the file is not recycled until they finish

	fileMu sync.Mutex
	file   vfs.File // nil until the file is opened
}

// savesPerCheckpoint is a ratio of sizes: a segment has space for at least this many bytes of saves per byte of its
// checkpoint. Otherwise the checkpoint of many groups could fill a segment, and every save would start a new segment
// and write the checkpoint again.
const savesPerCheckpoint = 4

// bytesMin returns the size to which the newest segment may grow even if its capacity is smaller.
func (s *segment) bytesMin() int64 { return (1 + savesPerCheckpoint) * s.firstSaveOffset }

// limit returns the size of the newest segment at which the log starts a new segment.
func (s *segment) limit() int64 { return max(s.capacity, s.bytesMin()) }

func segmentName(number uint64) string { return fmt.Sprintf("%016x%s", number, segmentSuffix) }

// parseSegmentName returns the number in a segment's name.
func parseSegmentName(name string) (number uint64, ok bool) {
	digits, is := strings.CutSuffix(name, segmentSuffix)
	if !is || len(digits) != 16 {
		return 0, false
	}
	number, err := strconv.ParseUint(digits, 16, 64)
	return number, err == nil && number > 0 && segmentName(number) == name
}

// openForRead returns the segment's file, and opens it read-only if it is not open yet.
func (s *segment) openForRead(f vfs.FS) (vfs.File, error) {
	s.fileMu.Lock()
	defer s.fileMu.Unlock()
	if s.file == nil {
		file, err := f.Open(s.path, vfs.RandomReadsOption)
		if err != nil {
			return nil, err
		}
		s.file = file
	}
	return s.file, nil
}

// openForWrite reopens the segment's file for reading and writing.
func (s *segment) openForWrite(f vfs.FS) error {
	s.fileMu.Lock()
	defer s.fileMu.Unlock()
	if s.file != nil {
		if err := s.file.Close(); err != nil {
			return err
		}
		s.file = nil
	}
	file, err := f.OpenReadWrite(s.path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	s.file = file
	return nil
}

func (s *segment) close() error {
	s.fileMu.Lock()
	defer s.fileMu.Unlock()
	if s.file == nil {
		return nil
	}
	file := s.file
	s.file = nil
	return file.Close()
}

// capacityOf returns the capacity of a segment that was created before Open. A preallocated segment is filled only up
// to the length of its file.
func (l *Log) capacityOf(seg *segment) (int64, error) {
	most := int64(l.options.SegmentBytes)
	if l.options.PrepareSegments == 0 {
		return most, nil
	}
	info, err := seg.file.Stat()
	if err != nil {
		return 0, fmt.Errorf("seglog: %s: %w", seg.path, err)
	}
	return min(max(info.Size(), l.options.nextCapacity(0)), most), nil
}
