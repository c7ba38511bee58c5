package dblog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// The first byte of a key is the kind of the record. docs/format.md specifies the layouts.
const (
	kindHead  = 1 // the single record that describes the store
	kindEnd   = 2 // a group's next index and commit index, which most saves change
	kindState = 3 // the rest of a group's metadata
	kindBlock = 4 // a block, keyed by its last index, so that a read from an index finds the block that contains it
)

const (
	keyBytes  = 1 + 8 + 8
	sealBytes = 4
)

func key(kind byte, group raft.GroupID, index raft.Index) []byte {
	return appendNumbers(append(make([]byte, 0, keyBytes), kind), uint64(group), uint64(index))
}

// keyRange returns the range of keys of one kind and group for the indexes [from, to).
func span(kind byte, group raft.GroupID, from, to raft.Index) Range {
	return Range{key(kind, group, from), key(kind, group, to)}
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func appendPiece(b, piece []byte) []byte {
	return append(appendNumbers(b, uint64(len(piece))), piece...)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func sealOf(key, content []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, content)
}

// withChecksum returns a record whose value ends with a checksum of its key and content. It also returns the checksum.
func sealed(key, content []byte) (Record, uint32) {
	seal := sealOf(key, content)
	return Record{key, binary.BigEndian.AppendUint32(content, seal)}, seal
}

func unsealed(r Record) (content *fields, seal uint32, ok bool) {
	at := len(r.Value) - sealBytes
	if at < 0 {
		return nil, 0, false
	}
	seal = binary.BigEndian.Uint32(r.Value[at:])
	return &fields{left: r.Value[:at]}, seal, seal == sealOf(r.Key, r.Value[:at])
}

// decoder reads the fields of a record. After an error, it returns zero values.
type fields struct {
	left []byte
	err  error
}

func (f *fields) take(n uint64) (taken []byte) {
	if f.err == nil && n > uint64(len(f.left)) {
		f.err = errors.New("the record is too short")
	}
	if f.err == nil {
		taken, f.left = f.left[:n:n], f.left[n:]
	}
	return taken
}

func (f *fields) number() uint64 {
	if b := f.take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// decodePrefixed decodes a field that appendPrefixed wrote. An empty field yields the zero value.
func piece[T any](f *fields, decode func([]byte) (T, error)) (value T) {
	if b := f.take(f.number()); len(b) > 0 {
		value, f.err = decode(b)
	}
	return value
}

// headRecord is rewritten in every transaction. Its checksum total reveals a group record that is missing or left over
// from another transaction.
type head struct {
	store  raft.StoreID
	number uint64 // the number of the transaction
	sum    uint64 // the sum of the checksums of all kindEnd and kindState records
}

func (h head) record() Record {
	r, _ := sealed(key(kindHead, 0, 0), append(appendNumbers(nil, h.number, h.sum), h.store[:]...))
	return r
}

func (f *fields) head() head {
	h := head{number: f.number(), sum: f.number()}
	copy(h.store[:], f.take(uint64(len(h.store))))
	return h
}

func encodeEnd(s *persistentlog.Spine) []byte {
	return appendNumbers(nil, uint64(s.Next()), uint64(s.Commit()))
}

func (f *fields) end(s *persistentlog.State) {
	s.Next, s.Commit = raft.Index(f.number()), raft.Index(f.number())
}

func encodeState(s *persistentlog.Spine) []byte {
	var birth, snapshot []byte
	if len(s.Birth().Membership.Voters) > 0 {
		birth = wire.AppendBirth(nil, s.Birth())
	}
	if s.Snapshot().Index != 0 {
		snapshot = wire.AppendSnapshotMeta(nil, s.Snapshot())
	}
	b := appendNumbers(nil, uint64(s.First()), uint64(len(s.Trail())))
	for _, run := range s.Trail() {
		b = appendNumbers(b, uint64(run.First), uint64(run.Term))
	}
	for _, p := range [][]byte{wire.AppendHardState(nil, s.Hard()), birth, snapshot} {
		b = appendPiece(b, p)
	}
	for _, m := range s.Memberships() {
		b = appendPiece(b, m.Bytes())
	}
	return b
}

func (f *fields) state(s *persistentlog.State) {
	s.First = raft.Index(f.number())
	for runs := f.number(); runs > 0 && f.err == nil; runs-- {
		s.Trail = append(s.Trail, raft.TermRun{First: raft.Index(f.number()), Term: raft.Term(f.number())})
	}
	s.Hard = piece(f, wire.DecodeHardState)
	s.Birth = piece(f, wire.DecodeBirth)
	s.Snapshot = piece(f, wire.DecodeSnapshotMeta)
	for len(f.left) > 0 && f.err == nil {
		s.Memberships = append(s.Memberships, piece(f, raft.ParseBlock))
	}
}
