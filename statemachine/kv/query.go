package kv

import (
	"encoding/binary"
	"fmt"

	"github.com/oarlock/oarlock/statemachine"
)

// Answer is like Machine.Query, but reads from view.
func Answer(view View, encoded []byte) ([]byte, error) {
	q, err := parseQuery(encoded)
	if err != nil {
		return nil, err
	}
	return q.answer(view)
}

// query is a decoded query. Its slices share memory with the encoded query.
type query struct {
	kind     int64
	key      []byte
	known    []byte
	from, to []byte
	limit    int64
}

func parseQuery(encoded []byte) (q query, err error) {
	r := msgpackReader{rest: encoded}
	n := r.readArrayLen()
	valid := true
	switch q.kind = r.readInt(); {
	case (q.kind == queryGet || q.kind == queryGetMissing) && n == 2:
		q.key = r.readBytes()
	case q.kind == queryGetChanged && n == 3:
		q.key, q.known = r.readBytes(), r.readBytesOrNil()
	case (q.kind == queryScan || q.kind == queryScanExpiry) && n == 4:
		q.from, q.to, q.limit = r.readBytes(), r.readBytesOrNil(), r.readInt()
		valid = q.limit > 0
	case q.kind == queryCount && n == 3:
		q.from, q.to = r.readBytes(), r.readBytesOrNil()
	case q.kind == queryHash && n == 1:
	default:
		valid = false
	}
	if !valid || !r.consumedAll() {
		return q, fmt.Errorf("%w: % x", ErrBadQuery, truncateForError(encoded))
	}
	return q, nil
}

// visitsRange reports whether the query counts the keys of a range. Such a query visits each of them, however many
// there are.
func (q query) visitsRange() bool { return q.kind == queryCount && (len(q.from) > 0 || q.to != nil) }

func (q query) answer(view View) ([]byte, error) {
	switch q.kind {
	case queryGet, queryGetChanged, queryGetMissing:
		value, ok := view.Get(q.key)
		if q.mustWait(value, ok) {
			return nil, statemachine.NotYet(string(q.key))
		}
		if !ok {
			return []byte{0x92, byte(CodeNotFound), tagNil}, nil
		}
		return appendBin(append(make([]byte, 0, 7+len(value)), 0x92, byte(CodeOK)), value), nil
	case queryScan, queryScanExpiry:
		return q.scan(view), nil
	case queryCount:
		return appendUint([]byte{0x92, byte(CodeOK)}, uint64(q.count(view))), nil
	default:
		hash := binary.BigEndian.AppendUint64(nil, view.Hash())
		return appendUint(appendBin([]byte{0x93, byte(CodeOK)}, hash), uint64(view.Len())), nil
	}
}

func (q query) scan(view View) []byte {
	const headerBytesMax = 8 // The header depends on the number of pairs, so it is filled in last.
	b := make([]byte, headerBytesMax, 512)
	found, size, more := 0, 0, false
	for key, value := range view.Scan(q.from, q.to) {
		if q.kind == queryScanExpiry {
			value = append(binary.BigEndian.AppendUint64(nil, uint64(view.Due(key))), value...)
		}
		size += len(key) + len(value)
		if more = found == int(min(q.limit, ScanLimitMax)) || found > 0 && size > ScanBytesMax; more {
			break
		}
		b = appendBin(appendBin(b, key), value)
		found++
	}
	header := appendArray(appendBool([]byte{0x93, byte(CodeOK)}, more), 2*found)
	b = b[headerBytesMax-len(header):]
	copy(b, header)
	return b
}

func (q query) count(view View) (n int) {
	if !q.visitsRange() {
		return view.Len()
	}
	for range view.Scan(q.from, q.to) {
		n++
	}
	return n
}
