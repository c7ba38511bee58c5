package backup

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"os"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// CreateFileFromState is like CreateFile, for a backup without log entries whose size and checksum are not known in
// advance. It calls write once for the bytes of the snapshot, and sets Last and the snapshot's size and checksum
// itself. It reads the whole file back before the file appears at path.
func CreateFileFromState(path string, info Info, write func(state io.Writer) error) (written Info, err error) {
	info.Last = info.Snapshot.Index
	if err := CheckReplace(path, info); err != nil {
		return Info{}, err
	}
	// Reserve space for the longest possible description. It comes first in the file, but is known only after the state is written.
	longest := info
	longest.Snapshot.Size, longest.Snapshot.Checksum = math.MaxInt64, math.MaxUint32
	head, err := encodeHead(longest, 1)
	if err != nil {
		return Info{}, err
	}
	err = writeFile(path, func(to io.Writer) error {
		if _, err := to.Write(make([]byte, len(head))); err != nil {
			return err
		}
		frames := &stateFrames{w: Writer{to: to, frames: 1, info: longest}}
		buffered := bufio.NewWriterSize(frames, stateFrameBytesMax)
		if err := write(buffered); err != nil {
			return err
		}
		if err := buffered.Flush(); err != nil {
			return err
		}
		info.Snapshot.Size, info.Snapshot.Checksum = frames.w.stateBytes, frames.w.stateChecksum
		if head, err = encodeHeadOfLength(info, len(head)); err != nil {
			return err
		}
		return frames.end(head)
	}, func(partial string) error {
		if err := overwriteHead(partial, head); err != nil {
			return err
		}
		if written, err = CheckFile(partial); err != nil {
			return err
		}
		return checkReplaceWithFile(path, partial)
	})
	if err != nil {
		return Info{}, err
	}
	return written, nil
}

// encodeHead returns the beginning of a file, up to the end of the description.
func encodeHead(info Info, paddingBytes int) ([]byte, error) {
	description := info.description()
	description.Padding = make([]byte, paddingBytes)
	body, err := wire.EncodeClientValue(description)
	if err != nil {
		return nil, err
	}
	head := bytes.NewBuffer(append([]byte(magic), formatVersion))
	err = (&Writer{to: head}).writeFrame(kindDescription, body)
	return head.Bytes(), err
}

func encodeHeadOfLength(info Info, length int) ([]byte, error) {
	head, err := encodeHead(info, 1)
	if err != nil {
		return nil, err
	}
	return encodeHead(info, 1+length-len(head))
}

func overwriteHead(path string, head []byte) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	_, err = file.Write(head)
	return errors.Join(err, file.Sync(), file.Close())
}

// stateFrames writes a backup's state frames and end frame, before the description frame at the start of the file is filled in.
type stateFrames struct {
	w         Writer
	checksums []byte // each state frame's checksum; the end frame covers these and the description's
}

// Write implements io.Writer.
func (f *stateFrames) Write(p []byte) (n int, err error) {
	for n < len(p) {
		part, err := f.w.Write(p[n:min(len(p), n+stateFrameBytesMax)])
		n += part
		if err != nil {
			return n, err
		}
		f.checksums = binary.BigEndian.AppendUint32(f.checksums, binary.BigEndian.Uint32(f.w.buf))
	}
	return n, nil
}

// end writes the last frame of the file that begins with head.
func (f *stateFrames) end(head []byte) error {
	first := head[len(magic)+1:][:4]
	body, err := wire.EncodeClientValue(endFrame{Checksum: crc32.Update(crc32.Checksum(first, castagnoli), castagnoli, f.checksums)})
	if err != nil {
		return err
	}
	return f.w.writeFrame(kindEnd, body)
}

// DefaultLimits sets the limits that Info reports if the backup has none. A backup that was made from a state machine has
// no limits, so that the new cluster's configured limits apply.
func (r *Reader) DefaultLimits(limits raft.GroupLimits) {
	// Set the limits only if the backup has no log entries, because other limits could change their results.
	if r.info.Snapshot.Limits == (raft.GroupLimits{}) && r.info.Last == r.info.Snapshot.Index {
		r.info.Snapshot.Limits = limits
	}
}
