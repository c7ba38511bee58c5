package backup

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// SetReader reads a backup set from a stream, one group after the other. It reads the backup of a single group as a set
// with one part. The set is known to be complete only when Next has returned io.EOF.
type SetReader struct {
	search  catalogSearch
	frames  Reader // reads the set's own frames, and counts the bytes of the finished parts too
	single  bool
	ledger  setLedger
	listed  []listedPart
	current *Reader
	summed  hash.Hash32 // checksums the bytes that s.current reads
	started bool        // Next has already returned the reader of a single-group backup
	info    Info
	ended   bool
}

// NewSetReader reads the beginning of a backup or of a backup set.
func NewSetReader(from io.Reader) (*SetReader, error) {
	s := &SetReader{frames: Reader{from: from, bytes: int64(len(magic)) + 1}}
	first, err := NewReader(from)
	if err == nil {
		s.single, s.current, s.info = true, first, first.Info()
		s.ledger = setLedger{cluster: s.info.Cluster, groups: []raft.GroupID{s.info.Snapshot.Group}}
		return s, nil
	}
	if !errors.Is(err, ErrSet) {
		return nil, err
	}
	var head setHead
	if err := s.readFrame(kindSetHead, &head); err != nil {
		return nil, err
	}
	if len(head.Cluster) != len(raft.ClusterID{}) {
		return nil, fmt.Errorf("%w: the metadata is invalid", ErrDamaged)
	}
	groups := make([]raft.GroupID, len(head.Groups))
	for i, id := range head.Groups {
		groups[i] = raft.GroupID(id)
	}
	if s.ledger, err = newSetLedger(raft.ClusterID(head.Cluster), groups, head); err != nil {
		return nil, damaged(err)
	}
	return s, nil
}

// damaged turns err into an ErrDamaged, keeping only its text. It does not wrap err, which may match io.EOF and be
// mistaken for the normal end of the backup.
func damaged(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrDamaged, err.Error())
}

func (s *SetReader) readFrame(want frameKind, value any) error {
	kind, body, err := s.frames.readFrame()
	if err != nil {
		return err
	}
	if kind != want {
		return s.frames.unexpectedFrameError(kind)
	}
	return damaged(wire.DecodeClientValue(body, value))
}

// IsSet reports whether the input is a backup set, and not the backup of a single group.
func (s *SetReader) IsSet() bool { return !s.single }

// Cluster returns the cluster that was backed up.
func (s *SetReader) Cluster() raft.ClusterID { return s.ledger.cluster }

// Groups returns the groups in ascending order, including those that a partial set lacks.
func (s *SetReader) Groups() []raft.GroupID { return slices.Clone(s.ledger.groups) }

// Info describes the whole input. For a set, it is zero until Next has returned io.EOF.
func (s *SetReader) Info() Info {
	info := s.info
	info.LacksShards = s.search.found(info.Cluster)
	return info
}

// Next returns the reader of the next group, or io.EOF after the last one. It first verifies the unread rest of the
// previous group.
func (s *SetReader) Next() (*Reader, error) {
	if s.single && !s.started {
		s.started = true
		if s.current.info.Snapshot.Group == raft.DefaultGroup {
			s.current.catalog = &s.search
		}
		return s.current, nil
	}
	if err := s.finishPart(); err != nil {
		return nil, err
	}
	if s.single || s.ended {
		return nil, io.EOF
	}
	head := make([]byte, len(magic)+1)
	if err := s.frames.readFull(head); err != nil {
		return nil, err
	}
	s.frames.bytes -= int64(len(head))
	rest := prefixed(head, s.frames.from)
	// If these bytes are not a backup's header, they start the set's last frame. The two cannot be confused, because a
	// frame has zeros in the last three of these bytes.
	if string(head) != magic+string(rune(formatVersion)) {
		s.frames.from = rest
		return nil, s.readEnd()
	}
	s.summed = crc32.NewIEEE()
	r, err := NewReader(io.TeeReader(rest, s.summed))
	if err != nil {
		return nil, fmt.Errorf("the group at byte %d: %w", s.frames.bytes, err)
	}
	if err := s.ledger.admit(r.Info()); err != nil {
		return nil, damaged(err)
	}
	r.inSet, s.current = true, r
	return r, nil
}

func (s *SetReader) finishPart() error {
	r := s.current
	if r == nil {
		return nil
	}
	if err := r.skipToEnd(); err != nil && s.single {
		return err
	} else if err != nil {
		return fmt.Errorf("group %d: %w", r.info.Snapshot.Group, err)
	}
	s.current = nil
	if s.single {
		s.info = r.info
		return nil
	}
	s.frames.bytes += r.info.Bytes
	s.ledger.parts = append(s.ledger.parts, r.info)
	s.listed = append(s.listed, listedPart{Group: uint64(r.info.Snapshot.Group), Bytes: r.info.Bytes, Checksum: s.summed.Sum32()})
	return nil
}

// readEnd compares the list in the set's last frame with the groups that were read. It returns io.EOF on success.
func (s *SetReader) readEnd() error {
	listAt := s.frames.bytes
	list, err := s.readList(listAt)
	if err != nil {
		return err
	}
	if !slices.Equal(list.Parts, s.listed) {
		return fmt.Errorf("%w: its groups differ from its closing list", ErrDamaged)
	}
	if s.info, err = s.ledger.summary(s.frames.bytes); err != nil {
		return damaged(err)
	}
	s.ended = true
	return io.EOF
}

// readList reads the set's last frame and trailer, and records the missing groups and deleted shard sets.
func (s *SetReader) readList(listAt int64) (list setList, err error) {
	if err := s.readFrame(kindSetList, &list); err != nil {
		return list, err
	}
	var trailer [setTrailerBytes]byte
	if err := s.frames.readFull(trailer[:]); err != nil {
		return list, err
	}
	if binary.BigEndian.Uint64(trailer[:]) != uint64(listAt) {
		return list, fmt.Errorf("%w: its last bytes do not point to its closing list", ErrDamaged)
	}
	for _, m := range list.Missing {
		if err := s.ledger.omit(raft.GroupID(m.Group), m.Reason); err != nil {
			return list, damaged(err)
		}
	}
	for _, name := range list.Deleted {
		if err := s.ledger.deleteShards(name); err != nil {
			return list, damaged(err)
		}
	}
	return list, s.frames.checkNothingFollows()
}

// Parts gives access to the groups of a backup file in any order.
type Parts struct {
	// Info describes the whole file.
	Info Info

	file  io.ReaderAt
	spans map[raft.GroupID]partSpan
}

type partSpan struct {
	offset, bytes int64
	info          Info
}

// OpenParts reads the descriptions in a backup or a backup set of the given size. It does not verify the rest; Check
// does that.
func OpenParts(file io.ReaderAt, size int64) (*Parts, error) {
	s, err := NewSetReader(io.NewSectionReader(file, 0, size))
	if err != nil {
		return nil, err
	}
	p := &Parts{Info: s.Info(), file: file, spans: make(map[raft.GroupID]partSpan)}
	if s.single {
		p.spans[p.Info.Snapshot.Group] = partSpan{bytes: size, info: p.Info}
		return p, nil
	}
	offset := s.frames.bytes
	var trailer [setTrailerBytes]byte
	if _, err := io.ReadFull(io.NewSectionReader(file, size-setTrailerBytes, setTrailerBytes), trailer[:]); err != nil {
		return nil, err
	}
	listAt := int64(binary.BigEndian.Uint64(trailer[:]))
	if listAt < offset || listAt > size {
		return nil, fmt.Errorf("%w: the set has no closing list; it may have been cut off", ErrDamaged)
	}
	s.frames.from, s.frames.bytes = bufio.NewReader(io.NewSectionReader(file, listAt, size-listAt)), listAt
	list, err := s.readList(listAt)
	// Do not return ErrCut. CreateFile would assume that the file has no data and overwrite it, although the groups'
	// backups may be intact.
	if errors.Is(err, ErrCut) {
		return nil, fmt.Errorf("%w: the set's closing list is incomplete", ErrDamaged)
	} else if err != nil {
		return nil, err
	}
	for _, listed := range list.Parts {
		if listed.Bytes <= 0 || listed.Bytes > listAt-offset {
			return nil, fmt.Errorf("%w: its groups differ from its closing list", ErrDamaged)
		}
		r, err := NewReader(io.NewSectionReader(file, offset, listed.Bytes))
		if err == nil {
			err = s.ledger.admit(r.info)
		}
		if err != nil {
			return nil, fmt.Errorf("group %d: %w", listed.Group, damaged(err))
		}
		r.info.Bytes = listed.Bytes
		s.ledger.parts = append(s.ledger.parts, r.info)
		p.spans[r.info.Snapshot.Group] = partSpan{offset: offset, bytes: listed.Bytes, info: r.info}
		offset += listed.Bytes
	}
	if p.Info, err = s.ledger.summary(size); err != nil {
		return nil, damaged(err)
	}
	return p, nil
}

// Open returns the backup of one group, for NewReader, and its description. It returns nil if the file lacks the group.
func (p *Parts) Open(group raft.GroupID) (*io.SectionReader, Info) {
	span, ok := p.spans[group]
	if !ok {
		return nil, Info{}
	}
	return io.NewSectionReader(p.file, span.offset, span.bytes), span.info
}
