package dblog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// The first byte of a key is the kind of the record. docs/dev/internal-formats.md specifies the layouts.
const (
	kindHead  = 1 // the single record that describes the store
	kindEnd   = 2 // a group's next index and commit index, which change with most saves
	kindState = 3 // the rest of a group's metadata
	kindBlock = 4 // a block, keyed by its last index, so seeking to an index finds the block containing it
)

const (
	keyBytes      = 1 + 8 + 8
	checksumBytes = 4
)

func makeKey(kind byte, group raft.GroupID, index raft.Index) []byte {
	return appendUint64s(append(make([]byte, 0, keyBytes), kind), uint64(group), uint64(index))
}

// keyRange returns the range of keys of one kind and group for the indexes [from, to).
func keyRange(kind byte, group raft.GroupID, from, to raft.Index) Range {
	return Range{makeKey(kind, group, from), makeKey(kind, group, to)}
}

func appendUint64s(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func appendPrefixed(b, piece []byte) []byte {
	return append(appendUint64s(b, uint64(len(piece))), piece...)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func recordChecksum(key, content []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, content)
}

// withChecksum returns a record whose value ends with a checksum of its key and content. It also returns the checksum.
func withChecksum(key, content []byte) (Record, uint32) {
	seal := recordChecksum(key, content)
	return Record{key, binary.BigEndian.AppendUint32(content, seal)}, seal
}

func verifyChecksum(r Record) (content *decoder, seal uint32, ok bool) {
	at := len(r.Value) - checksumBytes
	if at < 0 {
		return nil, 0, false
	}
	seal = binary.BigEndian.Uint32(r.Value[at:])
	return &decoder{remaining: r.Value[:at]}, seal, seal == recordChecksum(r.Key, r.Value[:at])
}

// decoder reads the fields of a record. After an error, it returns zero values.
type decoder struct {
	remaining []byte
	err       error
}

func (f *decoder) readBytes(n uint64) (taken []byte) {
	if f.err == nil && n > uint64(len(f.remaining)) {
		f.err = errors.New("the record is too short")
	}
	if f.err == nil {
		taken, f.remaining = f.remaining[:n:n], f.remaining[n:]
	}
	return taken
}

func (f *decoder) readUint64() uint64 {
	if b := f.readBytes(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// decodePrefixed decodes a field that appendPrefixed wrote. An empty field yields the zero value.
func decodePrefixed[T any](f *decoder, decode func([]byte) (T, error)) (value T) {
	if b := f.readBytes(f.readUint64()); len(b) > 0 {
		value, f.err = decode(b)
	}
	return value
}

// headRecord describes the whole store, and is rewritten in every transaction. checksumTotal reveals whether a group's
// record is missing or left over from another transaction.
type headRecord struct {
	store         raft.StoreID
	number        uint64 // the number of the transaction
	checksumTotal uint64 // the sum of the checksums of all kindEnd and kindState records
}

func (h headRecord) encode() Record {
	r, _ := withChecksum(makeKey(kindHead, 0, 0), append(appendUint64s(nil, h.number, h.checksumTotal), h.store[:]...))
	return r
}

func (f *decoder) readHead() headRecord {
	h := headRecord{number: f.readUint64(), checksumTotal: f.readUint64()}
	copy(h.store[:], f.readBytes(uint64(len(h.store))))
	return h
}

func encodeEnd(s *persistentlog.GroupMetadata) []byte {
	return appendUint64s(nil, uint64(s.Next()), uint64(s.Commit()))
}

func (f *decoder) readEnd(s *persistentlog.State) {
	s.Next, s.Commit = raft.Index(f.readUint64()), raft.Index(f.readUint64())
}

func encodeState(s *persistentlog.GroupMetadata) []byte {
	var bootstrap, snapshot []byte
	if len(s.Bootstrap().Membership.Voters) > 0 {
		bootstrap = wire.AppendBootstrap(nil, s.Bootstrap())
	}
	if s.Snapshot().Index != 0 {
		snapshot = wire.AppendSnapshotMeta(nil, s.Snapshot())
	}
	b := appendUint64s(nil, uint64(s.First()), uint64(len(s.TermRuns())))
	for _, run := range s.TermRuns() {
		b = appendUint64s(b, uint64(run.First), uint64(run.Term))
	}
	for _, p := range [][]byte{wire.AppendHardState(nil, s.Hard()), bootstrap, snapshot} {
		b = appendPrefixed(b, p)
	}
	for _, m := range s.Memberships() {
		b = appendPrefixed(b, m.Bytes())
	}
	return b
}

func (f *decoder) readState(s *persistentlog.State) {
	s.First = raft.Index(f.readUint64())
	for runs := f.readUint64(); runs > 0 && f.err == nil; runs-- {
		s.Trail = append(s.Trail, raft.TermRun{First: raft.Index(f.readUint64()), Term: raft.Term(f.readUint64())})
	}
	s.Hard = decodePrefixed(f, wire.DecodeHardState)
	s.Birth = decodePrefixed(f, wire.DecodeBootstrap)
	s.Snapshot = decodePrefixed(f, wire.DecodeSnapshotMeta)
	for len(f.remaining) > 0 && f.err == nil {
		s.Memberships = append(s.Memberships, decodePrefixed(f, raft.ParseBlock))
	}
}
