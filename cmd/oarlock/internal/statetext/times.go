package statetext

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/vmihailenco/msgpack/v5"
)

const (
	timeExtension      = -1
	zonedTimeExtension = 2 // only outside the rows of a Model (docs/dev/internal-formats.md#level-3-in-the-snapshots-of-layers)
	longTimeBytes      = 12
)

// These are the Unix times at which the years 1 and 10000 begin.
const (
	firstSecond = -62135596800
	endSecond   = 253402300800
)

// datelessTime is the format of a time outside those years.
const datelessTime = "time(%d, %d)"

func timeText(seconds int64, nanos uint32) string { return timeTextIn(time.UTC, seconds, nanos) }

func timeTextIn(zone *time.Location, seconds int64, nanos uint32) string {
	if hasDate := seconds >= firstSecond && seconds < endSecond && nanos < 1e9; !hasDate {
		return fmt.Sprintf(datelessTime, seconds, nanos)
	}
	return time.Unix(seconds, int64(nanos)).In(zone).Format(time.RFC3339Nano)
}

// parseTime is the inverse of timeText. It also accepts other zones, and a date alone.
func parseTime(text string) (time.Time, error) {
	var seconds, nanos int64
	if _, err := fmt.Sscanf(text, datelessTime, &seconds, &nanos); err == nil {
		return time.Unix(seconds, nanos), nil
	}
	if len(text) == len(time.DateOnly) {
		return time.Parse(time.DateOnly, text)
	}
	return time.Parse(time.RFC3339Nano, text)
}

// timestampText returns the date in a timestamp of MessagePack. ok is false for any other extension.
func timestampText(t token) (text string, ok bool) {
	switch b := t.data; {
	case t.extension != timeExtension:
	case len(b) == 4:
		return timeText(int64(binary.BigEndian.Uint32(b)), 0), true
	case len(b) == 8:
		const secondsBits = 34
		both := binary.BigEndian.Uint64(b)
		return timeText(int64(both&(1<<secondsBits-1)), uint32(both>>secondsBits)), true
	case len(b) == longTimeBytes:
		return timeText(int64(binary.BigEndian.Uint64(b[4:])), binary.BigEndian.Uint32(b)), true
	}
	return "", false
}

// zonedTimeText shows all that a snapshot keeps of a zone, because replicas can differ in any part of it.
func zonedTimeText(t token) (text string, ok bool) {
	if t.extension != zonedTimeExtension || len(t.data) <= longTimeBytes {
		return "", false
	}
	var offset int
	var abbreviation, location string
	zone := bytes.NewReader(t.data[longTimeBytes:])
	if msgpack.NewDecoder(zone).DecodeMulti(&offset, &abbreviation, &location) != nil || zone.Len() > 0 {
		return "", false
	}
	date := timeTextIn(time.FixedZone("", offset), int64(binary.BigEndian.Uint64(t.data[4:])), binary.BigEndian.Uint32(t.data))
	return fmt.Sprintf("%s zone(%d, %q, %q)", date, offset, abbreviation, location), true
}
