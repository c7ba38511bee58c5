package wire

import (
	"encoding/binary"

	"github.com/oarlock/oarlock/raft"
)

// AppendWallTime appends the body of a no-op or clock entry that records the leader's wall time, in nanoseconds since
// 1970. The body is a MessagePack int 64.
func AppendWallTime(buf []byte, nanos int64) []byte {
	return binary.BigEndian.AppendUint64(append(buf, 0xd3), uint64(nanos))
}

// WallTimeBytes is the number of bytes that AppendWallTime appends.
const WallTimeBytes = 9

// WallTimeOf returns the wall time in a block's no-op or clock entry. It ignores any bytes after the timestamp, which
// later versions may use.
func WallTimeOf(b raft.Block) (nanos int64, ok bool) {
	if b.Kind() != raft.KindNoOp && b.Kind() != raft.KindClock {
		return 0, false
	}
	for body := range b.Entries() {
		if len(body) >= WallTimeBytes && body[0] == 0xd3 {
			return int64(binary.BigEndian.Uint64(body[1:])), true
		}
	}
	return 0, false
}

// LogCursor is the parameter of log_read: the last entry that the client has.
type LogCursor struct {
	Index raft.Index
	Term  raft.Term
	Chain uint64 // the chain hash after the entry
	// Epoch is ClientLog.Epoch from the response that ended at this entry, or 0. With it, the server need not search the
	// log for an earlier wall time.
	Epoch uint64
}

// ClientLog is the result of log_read.
type ClientLog struct {
	// First is the first index in the server's log. It is set only if the entries right after the request's LogCursor have
	// been compacted.
	First  uint64   `msgpack:"first,omitempty"`
	Blocks [][]byte `msgpack:"blocks,omitempty"`
	// Moments is the output of backup.EncodeMoments.
	Moments []byte `msgpack:"moments,omitempty"`
	// Through is the time up to which the log is complete, in nanoseconds since 1970: no write after Blocks was
	// acknowledged earlier. It is 0 if unknown.
	Through int64 `msgpack:"through,omitempty"`
	// Epoch is the wall time of the last entry minus its cluster time, modulo 2^64. It is 0 if that is unknown.
	Epoch       uint64 `msgpack:"epoch,omitempty"`
	Application string `msgpack:"application,omitempty"`
	Version     string `msgpack:"version,omitempty"`
	// ReplayFrom is the server's CheckRecord.ReplayFrom.
	ReplayFrom uint64 `msgpack:"replay_from,omitempty"`
	// Replaced is the highest CheckReport.Replaced that the server has seen since it started.
	Replaced uint64 `msgpack:"replaced,omitempty"`
	// Revocations is the digest of the list that MethodRevoke returns. Only the default group has it.
	Revocations uint64 `msgpack:"revocations,omitempty"`
}
