package wire

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// HistoryOf returns a group's history id: the hash of its bootstrap record, or 0 if b is zero. The hash covers the fields that
// raft.Birth.Same compares. Servers of all versions compare the result, so it must never change (docs/dev/internal-formats.md).
func HistoryOf(b raft.Birth) uint64 {
	if b.IsZero() {
		return 0
	}
	var input []byte
	for _, members := range [][]raft.Member{b.Membership.Voters, b.Membership.Learners} {
		input = binary.BigEndian.AppendUint64(input, uint64(len(members)))
		for _, m := range members {
			input = append(binary.BigEndian.AppendUint64(input, uint64(m.ID)), m.Store[:]...)
		}
	}
	l := b.Limits
	for _, limit := range []uint64{
		uint64(l.SessionsMax), uint64(l.SessionResultsMax), uint64(l.SessionResultBytes), uint64(l.SessionExpiryNanos), uint64(l.ResultBytesMax),
	} {
		input = binary.BigEndian.AppendUint64(input, limit)
	}
	sum := sha256.Sum256(input)
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// HistoryText formats a history id in hexadecimal for status output. Statuses use a string because some JSON parsers
// round 64-bit numbers.
func HistoryText(history uint64) string { return fmt.Sprintf("%016x", history) }
