package apply

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// These are the key prefixes of the records that a durable machine stores for the server. There is one record for the
// applied index, one for each session, and one for each cached result. Numbers in keys are big-endian.
const (
	keyApplied   = 'a' // value: wire.Applied
	keySession   = 's' // followed by the session id; value: wire.Session
	keyResult    = 'r' // followed by the session id and the sequence number; value: wire.Result
	keyUpload    = 'u' // present only while an upload is open; value: wire.Upload
	keyTrial     = 't' // marks the state of a trial restore, which must not be used; value: 1
	keyRules     = 'v' // present only if the state comes from a finalized group; value: wire.Rules
	keyMigration = 'm' // present only between a rollback and its migration; value: the wire.Rules to migrate to
)

// recordChanges collects the records that a batch changes. The pointer is nil for a machine that is not durable, and
// the methods for sessions and results then do nothing.
type recordChanges struct {
	records []statemachine.Record
}

func (c *recordChanges) put(key, value []byte) {
	c.records = append(c.records, statemachine.Record{Key: key, Value: value})
}

func (c *recordChanges) putSession(s wire.Session) {
	if c != nil {
		c.put(sessionKey(s.ID), wire.AppendSession(nil, s))
	}
}

func (c *recordChanges) deleteSession(id uint64) {
	if c != nil {
		c.put(sessionKey(id), nil)
	}
}

func (c *recordChanges) putResult(id uint64, r wire.Result) {
	if c != nil {
		c.put(resultKey(id, r.Sequence), wire.AppendResult(nil, r))
	}
}

func (c *recordChanges) deleteResult(id, sequence uint64) {
	if c != nil {
		c.put(resultKey(id, sequence), nil)
	}
}

// latestByKey returns the last change of each key.
func (c *recordChanges) latestByKey() []statemachine.Record {
	seen := make(map[string]struct{}, len(c.records))
	kept := c.records[len(c.records):]
	for k := len(c.records) - 1; k >= 0; k-- {
		r := c.records[k]
		if _, later := seen[string(r.Key)]; !later {
			seen[string(r.Key)] = struct{}{}
			kept = append(kept, r)
		}
	}
	return kept
}

func sessionKey(id uint64) []byte { return binary.BigEndian.AppendUint64([]byte{keySession}, id) }

func resultKey(id, sequence uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte{keyResult}, id), sequence)
}

// decodeRecords decodes the applied index and the sessions from the records of a durable machine.
func decodeRecords(records []statemachine.Record) (at wire.Applied, images []SessionImage, err error) {
	var known bool
	byID := make(map[uint64]int)
	for _, r := range records {
		if len(r.Key) == 9 && r.Key[0] == keySession {
			s, err := wire.DecodeSession(r.Value)
			if err != nil {
				return at, nil, err
			}
			byID[s.ID] = len(images)
			images = append(images, SessionImage{Session: s})
		}
	}
	for _, r := range records {
		switch {
		case len(r.Key) == 1 && r.Key[0] == keyApplied:
			if at, err = wire.DecodeApplied(r.Value); err != nil {
				return at, nil, err
			}
			known = true
		case len(r.Key) == 17 && r.Key[0] == keyResult:
			k, ok := byID[binary.BigEndian.Uint64(r.Key[1:])]
			if !ok {
				return at, nil, fmt.Errorf("record %x belongs to an unknown session", r.Key)
			}
			result, err := wire.DecodeResult(r.Value)
			if err != nil {
				return at, nil, err
			}
			images[k].results = append(images[k].results, result)
		case len(r.Key) != 9 || r.Key[0] != keySession:
			return at, nil, fmt.Errorf("record %x has an unknown kind", r.Key)
		}
	}
	if !known && len(records) > 0 {
		return at, nil, fmt.Errorf("the applied-index record is missing from the %d stored records", len(records))
	}
	return at, images, nil
}

// encodeRecords returns the records that a durable machine must store after a restore. It is the inverse of
// decodeRecords.
func encodeRecords(at wire.Applied, images []SessionImage) []statemachine.Record {
	var c recordChanges
	if at.Rules.Finalized() {
		c.put([]byte{keyRules}, wire.AppendRules(nil, at.Rules))
		at.Rules = wire.Rules{}
	}
	c.put([]byte{keyApplied}, wire.AppendApplied(nil, at))
	for _, s := range images {
		c.putSession(s.Session)
		for _, r := range s.results {
			c.putResult(s.ID, r)
		}
	}
	return c.records
}

// A snapshot stream consists of a header and the state machine's own bytes. The header is a sequence of MessagePack bin
// values with one record each. The first record is a wire.Applied, which includes the number of sessions. Each session
// follows as a wire.Session and its wire.Result records, least recently used session first. A wire.Trust precedes them as the
// only result of the session 0, which no client has.

// recordBytesMax is the maximum size of a header record. It allows for the largest possible result.
const recordBytesMax = 1<<31 - 1

// WriteHeader writes the header of a snapshot stream.
func WriteHeader(w io.Writer, at wire.Applied, images []SessionImage) error {
	var buf []byte
	put := func(record []byte) error {
		buf = raft.AppendEntryHeader(buf[:0], len(record))
		if _, err := w.Write(buf); err != nil {
			return err
		}
		_, err := w.Write(record)
		return err
	}
	if at.Trust != (wire.Trust{}) {
		trust, err := wire.EncodeClientValue(at.Trust)
		if err != nil {
			return err
		}
		images = append([]SessionImage{{wire.Session{Results: 1}, []wire.Result{{Result: trust}}}}, images...)
	}
	at.Sessions = uint32(len(images))
	if err := put(wire.AppendApplied(nil, at)); err != nil {
		return err
	}
	var record []byte
	for _, s := range images {
		record = wire.AppendSession(record[:0], s.Session)
		if err := put(record); err != nil {
			return err
		}
		for _, r := range s.results {
			record = wire.AppendResult(record[:0], r)
			if err := put(record); err != nil {
				return err
			}
		}
	}
	return nil
}

// ReadHeader reads the header of a snapshot stream, and leaves r at the first byte of the machine's state. It makes
// many small reads, so r should be buffered.
func ReadHeader(r io.Reader) (at wire.Applied, images []SessionImage, err error) {
	record, err := readRecord(r)
	if err != nil {
		return at, nil, err
	}
	if at, err = wire.DecodeApplied(record); err != nil {
		return at, nil, err
	}
	for range at.Sessions {
		if record, err = readRecord(r); err != nil {
			return at, nil, err
		}
		var image SessionImage
		if image.Session, err = wire.DecodeSession(record); err != nil {
			return at, nil, err
		}
		for range image.Results {
			if record, err = readRecord(r); err != nil {
				return at, nil, err
			}
			result, err := wire.DecodeResult(record)
			if err != nil {
				return at, nil, err
			}
			image.results = append(image.results, result)
		}
		images = append(images, image)
	}
	if len(images) > 0 && images[0].ID == 0 && len(images[0].results) == 1 {
		err = wire.DecodeClientValue(images[0].results[0].Result, &at.Trust)
		at.Sessions, images = at.Sessions-1, images[1:]
	}
	return at, images, err
}

// readRecord reads one bin value. The caller owns the result.
func readRecord(r io.Reader) ([]byte, error) {
	var head [5]byte
	if _, err := io.ReadFull(r, head[:2]); err != nil {
		return nil, err
	}
	var size uint64
	switch head[0] {
	case 0xc4:
		size = uint64(head[1])
	case 0xc5:
		if _, err := io.ReadFull(r, head[2:3]); err != nil {
			return nil, err
		}
		size = uint64(binary.BigEndian.Uint16(head[1:]))
	case 0xc6:
		if _, err := io.ReadFull(r, head[2:5]); err != nil {
			return nil, err
		}
		size = uint64(binary.BigEndian.Uint32(head[1:]))
	default:
		return nil, fmt.Errorf("%w: snapshot: unexpected byte 0x%02x at the start of a record", wire.ErrMalformed, head[0])
	}
	if size > recordBytesMax {
		return nil, fmt.Errorf("%w: snapshot: invalid record length %d (the maximum is %d bytes)", wire.ErrMalformed, size, int64(recordBytesMax))
	}
	// A damaged stream may declare a huge length, so the buffer grows only as the bytes arrive.
	record := make([]byte, 0, min(size, 64<<10))
	for uint64(len(record)) < size {
		at := len(record)
		step := min(size-uint64(at), max(64<<10, uint64(at)))
		record = append(record, make([]byte, step)...)
		if _, err := io.ReadFull(r, record[at:]); err != nil {
			return nil, err
		}
	}
	return record, nil
}
