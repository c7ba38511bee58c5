package backup

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// A Moment links a log index to wall time. Every write up to Index began at or before Time. No later write was
// acknowledged more than a second before Until. Use Info.IndexAt to turn a time into an index.
type Moment struct {
	Index raft.Index
	Time  time.Time
	// Until is zero if release 0.2.0 recorded the Moment.
	Until time.Time `json:",omitzero" msgpack:",omitempty"`
}

// Accuracy is how much older than the requested time a restored state can be. It is never newer.
const Accuracy = time.Second

// momentOverlap is how far neighbouring Moments overlap after MergeMoments. This part of Accuracy allows for clock skew
// between servers and clients.
const momentOverlap = 400 * time.Millisecond

// MergeMoments appends the new Moments to the slice all, and returns the result. Both lists must be in log order, and the
// new Moments must not begin before the last existing one. It drops Moments that are not needed to meet Accuracy, leaving
// about two for each second with writes. It may overwrite the last existing element.
func MergeMoments(all []Moment, more ...Moment) []Moment {
	for _, m := range more {
		switch n := len(all); {
		case n > 0 && all[n-1].Index == m.Index:
			all[n-1].Until = m.Until
		case n > 1 && isRedundant(all[n-2], all[n-1], m):
			all[n-1] = m
		default:
			all = append(all, m)
		}
	}
	return all
}

// isRedundant reports whether the neighbours of m cover its times. A Moment at which a clock went back is never
// redundant, because it shows which times are ambiguous.
func isRedundant(before, m, after Moment) bool {
	return !after.Time.Add(momentOverlap).After(before.Until) &&
		!m.Time.After(after.Time) && !before.Until.After(m.Until) && !m.Until.After(after.Until)
}

// EncodeMoments encodes Moments in about six bytes each. It rounds Time up and Until down to milliseconds.
func EncodeMoments(all []Moment) []byte {
	var b []byte
	var index raft.Index
	var previous int64
	for _, m := range all {
		at := roundUp(m.Time).UnixMilli()
		b = binary.AppendUvarint(b, uint64(m.Index-index))
		b = binary.AppendVarint(b, at-previous)
		// Encode Until as an offset from Time. 0 means that Until is unset, so add 1 to offsets that are not negative.
		var length int64
		if !m.Until.IsZero() {
			if length = m.Until.UnixMilli() - at; length >= 0 {
				length++
			}
		}
		b = binary.AppendVarint(b, length)
		index, previous = m.Index, at
	}
	return b
}

// DecodeMoments decodes the output of EncodeMoments. Its errors match ErrDamaged.
func DecodeMoments(b []byte) ([]Moment, error) {
	var all []Moment
	var index raft.Index
	var at int64
	for len(b) > 0 {
		step, i := binary.Uvarint(b)
		elapsed, j := binary.Varint(b[max(i, 0):])
		length, k := binary.Varint(b[max(i, 0)+max(j, 0):])
		if i <= 0 || j <= 0 || k <= 0 || index+raft.Index(step) < index {
			return nil, fmt.Errorf("%w: the times after entry %d are invalid", ErrDamaged, index)
		}
		b, index, at = b[i+j+k:], index+raft.Index(step), at+elapsed
		m := Moment{Index: index, Time: time.UnixMilli(at).UTC()}
		if length != 0 {
			m.Until = time.UnixMilli(at + min(length, max(length-1, 0))).UTC()
		}
		all = append(all, m)
	}
	return all, nil
}

// roundUp rounds a time up to a whole millisecond.
func roundUp(t time.Time) time.Time { return t.Add(time.Millisecond - 1).Truncate(time.Millisecond) }

// coarseInterval is how often release 0.2.0 recorded a Moment. It is also the accuracy of that release's restores by time.
const coarseInterval = 10 * time.Second

// encodeTimes returns the Moments in one of the two encodings that descriptionFrame stores. The coarse one, pairs of index and
// nanoseconds since 1970, keeps the times unrounded if release 0.2.0 has recorded all of them.
func encodeTimes(all []Moment) (coarse [][2]int64, exact []byte) {
	if slices.ContainsFunc(all, func(m Moment) bool { return !m.Until.IsZero() }) {
		return nil, EncodeMoments(all)
	}
	for _, m := range all {
		coarse = append(coarse, [2]int64{int64(m.Index), m.Time.UnixNano()})
	}
	return coarse, nil
}

func decodeTimes(coarse [][2]int64, exact []byte) ([]Moment, error) {
	if len(exact) > 0 {
		return DecodeMoments(exact)
	}
	var all []Moment
	for _, p := range coarse {
		all = append(all, Moment{Index: raft.Index(p[0]), Time: time.Unix(0, p[1]).UTC()})
	}
	return all, nil
}
