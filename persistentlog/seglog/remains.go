package seglog

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// damageListedMax limits the damaged places that ReadRemains describes.
const damageListedMax = 20

// remainsReader finds the batches of a store that may be damaged.
type remainsReader struct {
	storedir.Remains
	fs     vfs.FS
	dir    string
	marker storefile.Slot // zero if the sync marker is damaged
	groups map[raft.GroupID]*groupRemains

	gaps             int // the number of places so far at which saves may be missing
	gapsAtCheckpoint int
	lastSave         uint64
	successor        segmentHeader // the number and salt that the last batch names, if it is a seal
}

// ReadRemains reads the intact parts of a store, and changes no file. store is zero if the identity file is damaged.
// It serves oarlock's own commands, and is not covered by the compatibility guarantees.
func ReadRemains(dir string, store raft.StoreID, options Options) (*storedir.Remains, error) {
	r := &remainsReader{fs: options.FS, dir: dir, groups: make(map[raft.GroupID]*groupRemains)}
	if r.fs == nil {
		r.fs = vfs.Default
	}
	r.Store = store
	if err := r.readMarker(); err != nil {
		return nil, err
	}
	names, err := r.fs.List(r.fs.PathJoin(dir, segmentDirName))
	if err != nil && !isNotExist(err) {
		return nil, err
	}
	slices.Sort(names)
	for _, name := range names {
		if number, ok := parseSegmentName(name); ok {
			if err := r.withFile(r.path(number), func(s *batchScanner) error { return r.readSegment(s, number) }); err != nil {
				return nil, fmt.Errorf("seglog: %s: %w", r.path(number), err)
			}
		}
	}
	switch {
	case r.successor.number != 0:
		r.noteGap("%s: the file is missing or has no intact save", r.path(r.successor.number))
	case r.marker.Store.IsZero():
		r.noteGap("%s: the file is missing or damaged, so the end of the log is unproven", r.fs.PathJoin(dir, storedir.SyncMarkerName))
	case r.marker.TailLost || r.marker.Number > r.lastSave:
		r.noteGap("%s: acknowledged saves are missing at the end of the log", dir)
	}
	r.Groups = make(map[raft.GroupID]*storedir.GroupRemains)
	for id, g := range r.groups {
		g.Committed.Add(&g.State, g.Commit)
		g.EndIntact = g.gapsAtEnd == r.gaps && !g.Hard.Lost
		r.Groups[id] = &g.GroupRemains
	}
	r.AllGroups = r.gapsAtCheckpoint == r.gaps
	return &r.Remains, nil
}

func (r *remainsReader) path(number uint64) string {
	return r.fs.PathJoin(r.dir, segmentDirName, segmentName(number))
}

func (r *remainsReader) noteGap(format string, args ...any) {
	r.gaps++
	if r.gaps <= damageListedMax {
		r.Damage = append(r.Damage, fmt.Sprintf(format, args...))
	} else if r.gaps == damageListedMax+1 {
		r.Damage = append(r.Damage, r.dir+": further damage is not listed")
	}
}

// withFile calls read, unless there is no regular file at path.
func (r *remainsReader) withFile(path string, read func(*batchScanner) error) error {
	info, err := r.fs.Stat(path)
	if isNotExist(err) || err == nil && !info.Mode().IsRegular() {
		return nil
	} else if err != nil {
		return err
	}
	file, err := r.fs.Open(path)
	if err != nil {
		return err
	}
	err = read(&batchScanner{file: zeroingFile{file}, fileSize: info.Size()})
	return errors.Join(err, file.Close())
}

// zeroingFile reads zeros from the pages that the disk cannot read. The checksums then reveal the damage.
type zeroingFile struct{ vfs.File }

func (f zeroingFile) ReadAt(b []byte, at int64) (int, error) {
	if n, err := f.File.ReadAt(b, at); err == nil || errors.Is(err, io.EOF) {
		return n, err
	}
	const pageBytes = 4096
	for rest := b; len(rest) > 0; {
		page := rest[:min(len(rest), int(pageBytes-at%pageBytes))]
		if n, err := f.File.ReadAt(page, at); err != nil {
			clear(page[n:])
		}
		rest, at = rest[len(page):], at+int64(len(page))
	}
	return len(b), nil
}

func (r *remainsReader) readMarker() error {
	return r.withFile(r.fs.PathJoin(r.dir, storedir.SyncMarkerName), func(s *batchScanner) error {
		b, err := s.readRange(0, storefile.SlotCount*storefile.SlotSpacing)
		for page := range slices.Chunk(b, storefile.SlotSpacing) {
			slot, ok := storefile.DecodeSlot(page)
			r.Store = cmp.Or(r.Store, slot.Store)
			if ok && slot.Store == r.Store && !r.marker.TailLost && (slot.TailLost || slot.Number > r.marker.Number) {
				r.marker = slot
			}
		}
		return err
	})
}

// readSegment splits a file at the batch headers. It does not follow their sizes, so a wrong size neither hides a later
// batch nor makes it verify a byte twice.
func (r *remainsReader) readSegment(s *batchScanner, number uint64) (err error) {
	if r.successor.number != 0 && r.successor.number != number {
		r.noteGap("%s: the file is missing or has no intact save", r.path(r.successor.number))
	}
	if s.salt, err = r.findSalt(s, number); err != nil || s.salt == 0 {
		return err
	}
	hasSalt := func(header []byte) bool { return binary.BigEndian.Uint64(header[8:]) == s.salt }
	path, expected := r.path(number), int64(headerSize)
	at, err := s.findHeader(expected, hasSalt)
	if err != nil {
		return err
	}
	for at < s.fileSize {
		if at != expected {
			r.noteGap("%s: bytes %d to %d are damaged", path, expected, at)
		}
		next, err := s.findHeader(at+batchHeaderSize, hasSalt)
		if err != nil {
			return err
		}
		raw, err := s.readBatchBefore(at, next)
		if err != nil {
			return err
		}
		expected = at + int64(len(raw))
		if b, err := parseBatch(raw, s.salt, at); err != nil {
			r.noteGap("%s: the save at offset %d is damaged or incomplete", path, at)
			r.addLooseBlocks(raw, path, at)
			expected = next
		} else if err := r.addBatch(b, path, at); err != nil {
			r.noteGap("%s: offset %d: %v", path, at, err)
		}
		at = next
	}
	return nil
}

// findSalt returns the salt of a segment, or 0. It never trusts a batch that it has only found by searching, because
// that could be a client's command.
func (r *remainsReader) findSalt(s *batchScanner, number uint64) (uint64, error) {
	page, err := s.readRange(0, headerSize)
	if err != nil {
		return 0, err
	}
	h, invalid := parseHeader(page)
	if errors.Is(invalid, persistentlog.ErrFormatVersion) {
		return 0, invalid
	}
	r.Store = cmp.Or(r.Store, h.store)
	if h.number == number && h.store == r.Store {
		return h.salt, nil
	}
	r.noteGap("%s: the header is damaged, or belongs to another segment", r.path(number))
	if r.successor.number == number {
		return r.successor.salt, nil
	}
	// Three batches have a known place: the one in the sync marker, the seal, and the checkpoint.
	acknowledged, err := s.findHeader(headerSize, func(header []byte) bool {
		return r.marker.Number != 0 && binary.BigEndian.Uint64(header[16:]) == r.marker.Number &&
			binary.BigEndian.Uint32(header) == r.marker.Checksum
	})
	places := []int64{acknowledged}
	err = errors.Join(err, r.withFile(r.path(number+1), func(next *batchScanner) error {
		page, err := next.readRange(0, headerSize)
		if h, invalid := parseHeader(page); invalid == nil && h.prevNumber == number && h.store == r.Store {
			places = append(places, int64(min(h.sealOffset, uint64(s.fileSize))))
		}
		return err
	}))
	if err != nil || invalid == nil { // The intact header of another segment precedes that segment's batches.
		return 0, err
	}
	return s.saltOfIntactBatch(append(places, headerSize))
}

// saltOfIntactBatch returns the salt of the first intact batch at one of the offsets, or 0.
func (s *batchScanner) saltOfIntactBatch(offsets []int64) (uint64, error) {
	for _, at := range offsets {
		if at+batchHeaderSize > s.fileSize {
			continue
		}
		raw, err := s.readBatchBefore(at, s.fileSize)
		if err != nil {
			return 0, err
		}
		salt := binary.BigEndian.Uint64(raw[8:])
		if _, err := parseBatch(raw, salt, at); err == nil {
			return salt, nil
		}
	}
	return 0, nil
}

// findHeader returns the offset of the next batch header that contains its own offset and matches, or else the file's size.
func (s *batchScanner) findHeader(from int64, matches func(header []byte) bool) (int64, error) {
	for at := from; at+batchHeaderSize <= s.fileSize; at += batchAlign {
		header, err := s.readRange(at, batchHeaderSize)
		if err != nil || binary.BigEndian.Uint32(header[28:]) == uint32(at) && matches(header) {
			return at, err
		}
	}
	return s.fileSize, nil
}

// readBatchBefore returns the unverified batch at an offset: at least its header, and no byte from the offset end on.
func (s *batchScanner) readBatchBefore(at, end int64) ([]byte, error) {
	header, err := s.readRange(at, batchHeaderSize)
	if err != nil {
		return nil, err
	}
	size := max(int64(binary.BigEndian.Uint32(header[4:])), batchHeaderSize)
	return s.readRange(at, int(min(size, end-at, batchBytesMax)))
}
