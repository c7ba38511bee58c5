package pebblelog

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/oarlock/oarlock/raft"
)

// recordKind is the second part of a key. The small records sort before the blocks, which are numerous.
type recordKind uint8

const (
	kindStore      recordKind = 0x01 // group 0 only: a copy of the identity file
	kindSaveRange  recordKind = 0x02 // group 0 only: the range of save numbers in the database
	kindLog        recordKind = 0x10 // the bounds of the group's log, and which other records must exist
	kindHardState  recordKind = 0x11
	kindBootstrap  recordKind = 0x12
	kindSnapshot   recordKind = 0x13
	kindTermRun    recordKind = 0x20 // a term run, keyed by its first index
	kindMembership recordKind = 0x30 // a second copy of a membership block, keyed by its index
	kindBlock      recordKind = 0x40 // a block, keyed by its first index
)

// keySize is the length of every key: group id, kind and index. The index is 0 for kinds that have only one record.
const keySize = 8 + 1 + 8

// recordKey is a database key. It is an array so that building a key does not allocate.
type recordKey [keySize]byte

func makeKey(group raft.GroupID, k recordKind, index raft.Index) recordKey {
	var b recordKey
	binary.BigEndian.PutUint64(b[0:], uint64(group))
	b[8] = byte(k)
	binary.BigEndian.PutUint64(b[9:], uint64(index))
	return b
}

// parseKey splits a database key into its parts.
func parseKey(b []byte) (group raft.GroupID, k recordKind, index raft.Index, ok bool) {
	if len(b) != keySize {
		return 0, 0, 0, false
	}
	return raft.GroupID(binary.BigEndian.Uint64(b)), recordKind(b[8]), raft.Index(binary.BigEndian.Uint64(b[9:])), true
}

// groupEndKey returns the first key after all keys of a group, or nil for the highest possible group id.
func groupEndKey(group raft.GroupID) []byte {
	if group+1 == 0 {
		return nil
	}
	end := makeKey(group+1, 0, 0)
	return end[:]
}

// checksumSize is the length of the checksum that follows every small record: a MessagePack uint 32.
const checksumSize = 5

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// appendChecksum appends the CRC32C of the key and the record to the record. Including the key detects a record that a
// faulty disk or a bug has stored under the wrong key. Blocks do not need this, because they contain their own
// checksum, group id and index.
func appendChecksum(k recordKey, record []byte) []byte {
	crc := recordChecksum(k[:], record)
	return binary.BigEndian.AppendUint32(append(record, 0xce), crc)
}

func recordChecksum(k, record []byte) uint32 {
	return crc32.Update(crc32.Checksum(k, castagnoli), castagnoli, record)
}

// verifyChecksum verifies a small record and returns it without the checksum.
func verifyChecksum(k, sealed []byte) ([]byte, error) {
	at := len(sealed) - checksumSize
	if at < 0 {
		return nil, fmt.Errorf("the record is too short (%d bytes)", len(sealed))
	}
	record := sealed[:at]
	if sealed[at] != 0xce || binary.BigEndian.Uint32(sealed[at+1:]) != recordChecksum(k, record) {
		return nil, fmt.Errorf("the checksum of a %d-byte record does not match", len(record))
	}
	return record, nil
}

// logRecord summarizes a group. Every batch that changes the group rewrites it. It states which other records must
// exist, so that a lost record is detected rather than treated as never written.
type logRecord struct {
	first, next     raft.Index
	commit          raft.Index
	presentRecords  uint64 // a bit set of hasHardState, hasBootstrap and hasSnapshot
	termRunCount    uint64 // the number of term run records
	membershipCount uint64 // the number of membership records
}

const (
	hasHardState = 1 << 0
	hasBootstrap = 1 << 1
	hasSnapshot  = 1 << 2
)

// A logRecord is encoded as a MessagePack array of seven full-width integers.
const (
	logRecordVersion = 1
	logRecordFields  = 7
	logRecordSize    = 1 + logRecordFields*9
)

func (r logRecord) appendTo(dst []byte) []byte {
	dst = append(dst, 0x90|logRecordFields)
	for _, v := range [logRecordFields]uint64{
		logRecordVersion, uint64(r.first), uint64(r.next), uint64(r.commit), r.presentRecords, r.termRunCount, r.membershipCount,
	} {
		dst = binary.BigEndian.AppendUint64(append(dst, 0xcf), v)
	}
	return dst
}

func parseLogRecord(b []byte) (r logRecord, err error) {
	if len(b) != logRecordSize || b[0] != 0x90|logRecordFields {
		return r, fmt.Errorf("malformed log metadata (%d bytes)", len(b))
	}
	var v [logRecordFields]uint64
	for i := range v {
		at := b[1+9*i:]
		if at[0] != 0xcf {
			return r, fmt.Errorf("field %d of the log metadata is not a number", i)
		}
		v[i] = binary.BigEndian.Uint64(at[1:])
	}
	if v[0] != logRecordVersion {
		return r, fmt.Errorf("the log metadata has version %d, but this program reads version %d", v[0], logRecordVersion)
	}
	return logRecord{
		first: raft.Index(v[1]), next: raft.Index(v[2]), commit: raft.Index(v[3]),
		presentRecords: v[4], termRunCount: v[5], membershipCount: v[6],
	}, nil
}

// appendUint64 appends v as a full-width MessagePack integer.
func appendUint64(dst []byte, v uint64) []byte {
	return binary.BigEndian.AppendUint64(append(dst, 0xcf), v)
}

func parseUint64(b []byte) (uint64, error) {
	if len(b) != 9 || b[0] != 0xcf {
		return 0, fmt.Errorf("malformed number (%d bytes)", len(b))
	}
	return binary.BigEndian.Uint64(b[1:]), nil
}
