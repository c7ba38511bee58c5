package wire

import (
	"fmt"
	"time"
)

// RollbackOp identifies a step of a rollback to a backup (design/backups.md#rollbacks).
type RollbackOp uint8

// The steps, each with the fields of Rollback that it uses. The first four are log entries.
const (
	RollbackBegin  RollbackOp = 1 // Hash: a random number, the same in each attempt; Data: a RollbackState
	RollbackPart   RollbackOp = 2 // Upload, Offset, Data
	RollbackFinish RollbackOp = 3 // Upload; Hash: the result of RollbackTry
	RollbackCancel RollbackOp = 4 // Upload; in a log entry, 0 means the currently open upload
	RollbackCheck  RollbackOp = 5 // Upload: the id of the caller's upload, or 0; Data: a RollbackState
	RollbackTry    RollbackOp = 6 // Upload; Data: a RollbackState

	// The remaining steps make one server replay a backup's log entries, to produce the state to roll back to
	// (design/backups.md#replays).

	RollbackCanReplay RollbackOp = 7  // Data: a ReplayNeeds
	RollbackStore     RollbackOp = 8  // Upload, Offset, Data: a part of the backup
	RollbackReplay    RollbackOp = 9  // Upload; Offset: the size of the backup; Data: optional, and like the result a RollbackState
	RollbackRead      RollbackOp = 10 // Upload, Offset. The result is a part of the state that RollbackReplay produced

	// RollbackSchema has no fields. The result is the schema of the server's program, as a list of items.
	RollbackSchema RollbackOp = 11
)

// String returns the step's name.
func (o RollbackOp) String() string {
	if o < RollbackBegin || o > RollbackSchema {
		return fmt.Sprintf("step-%d", uint8(o))
	}
	return [...]string{"begin", "part", "finish", "cancel", "check", "try", "can-replay", "store", "replay", "read", "schema"}[o-1]
}

const (
	// UploadIdle is how long a rollback's upload stays open without new parts, in cluster time. It must never change,
	// because replicas with different values would diverge.
	UploadIdle = time.Minute
	// UploadLifetime is the longest that a rollback's upload stays open, in cluster time. Like UploadIdle, it must never change.
	UploadLifetime = time.Hour
	// RollbackOverhead is the most that the encoding of a Rollback adds to its Data, in bytes.
	RollbackOverhead = 34
)

// Rollback is one step of a rollback to a backup. It is the parameter of the method set_back, and the body of an entry of
// kind set-back. It is a MessagePack array of its five fields.
type Rollback struct {
	Op     RollbackOp
	Upload uint64
	Offset uint64
	Hash   uint64
	Data   []byte
}

// AppendRollback appends the encoded step.
func AppendRollback(dst []byte, s Rollback) []byte {
	dst = appendUint(appendArray(dst, 5), uint64(s.Op))
	dst = appendUint(appendUint(appendUint(dst, s.Upload), s.Offset), s.Hash)
	return appendBin(dst, s.Data)
}

// DecodeRollback reads what AppendRollback wrote. The Data field shares memory with b. An error matches ErrMalformed.
func DecodeRollback(b []byte) (Rollback, error) {
	c := cursor{b: b}
	c.array(5)
	s := Rollback{Op: RollbackOp(c.byte()), Upload: c.uint(), Offset: c.uint(), Hash: c.uint(), Data: c.bin()}
	if s.Op < RollbackBegin || s.Op > RollbackSchema {
		c.fail("unknown step")
	}
	if err := c.finish("set-back step"); err != nil {
		return Rollback{}, err
	}
	return s, nil
}

// RollbackState describes the snapshot stream to which a group is rolled back. This description does not affect the
// replicated state.
type RollbackState struct {
	Application string `msgpack:"application"`
	Index       uint64 `msgpack:"index"`
	Term        uint64 `msgpack:"term"`
	Time        int64  `msgpack:"time"`
	Bytes       uint64 `msgpack:"bytes"`
	Checksum    uint32 `msgpack:"checksum"` // CRC32C
	// Version is the application version of the state. It is 0 if the state comes from a group that was not finalized, or
	// if an old client sent the request.
	Version uint64 `msgpack:"version,omitempty"`
	// Replayed is true in the RollbackCheck that follows a replay of the backup's entries. Before the replay, the size of
	// the state is unknown.
	Replayed bool `msgpack:"replayed,omitempty"`
	// AcceptLoss lets RollbackTry and RollbackReplay succeed although the program drops data, or Restore seems to merge.
	AcceptLoss bool `msgpack:"accept_loss,omitempty"`
}

// AppendRollbackResult appends the result of a step, which is one integer.
func AppendRollbackResult(dst []byte, result uint64) []byte { return appendUint(dst, result) }

// Upload is the record in which a durable state machine stores a rollback's unfinished upload. It is a MessagePack array
// of its six fields.
type Upload struct {
	ID    uint64 // the index of the entry that began the upload; 0 if none is open
	Token uint64 // the client's random number from the RollbackBegin entry
	Bytes uint64 // the total size of the parts so far
	Hash  uint64 // the hash of the parts so far
	Time  int64  // cluster time of the upload's latest entry
	Began int64  // cluster time of the upload's first entry
}

// AppendUpload appends the record of u.
func AppendUpload(dst []byte, u Upload) []byte {
	dst = appendUint(appendUint(appendArray(dst, 6), u.ID), u.Token)
	dst = appendUint(appendUint(dst, u.Bytes), u.Hash)
	return appendUint(appendUint(dst, uint64(u.Time)), uint64(u.Began))
}

// DecodeUpload reads what AppendUpload wrote. An error matches ErrMalformed.
func DecodeUpload(b []byte) (Upload, error) {
	c := cursor{b: b}
	c.array(6)
	u := Upload{ID: c.uint(), Token: c.uint(), Bytes: c.uint(), Hash: c.uint(), Time: c.nonNegativeInt64(), Began: c.nonNegativeInt64()}
	return u, c.finish("upload record")
}
