package wire

import (
	"encoding/binary"
	"fmt"
	"math"
)

// Command is the body of an entry of kind command: the application's command, with the session fields that identify a
// retry. On disk it is a MessagePack array of four: session, sequence, floor, command (bin). A command outside of any
// session has session 0, and its sequence and floor are 0.
type Command struct {
	Session  uint64
	Sequence uint64
	Floor    uint64 // the lowest sequence number whose result the client still waits for
	Command  []byte
}

// Size returns how many bytes AppendCommand appends.
func (c Command) Size() int {
	n := len(c.Command)
	head := 5
	switch {
	case n < 1<<8:
		head = 2
	case n < 1<<16:
		head = 3
	}
	return 1 + uintSize(c.Session) + uintSize(c.Sequence) + uintSize(c.Floor) + head + n
}

// AppendCommand appends the entry body of c.
func AppendCommand(dst []byte, c Command) []byte {
	dst = appendArray(dst, 4)
	dst = appendUint(dst, c.Session)
	dst = appendUint(dst, c.Sequence)
	dst = appendUint(dst, c.Floor)
	return appendBin(dst, c.Command)
}

// DecodeCommand reads the body of a command entry. The Command field shares memory with b. An error matches ErrMalformed.
func DecodeCommand(b []byte) (Command, error) {
	c := cursor{b: b}
	c.array(4)
	v := Command{Session: c.uint(), Sequence: c.uint(), Floor: c.uint(), Command: c.bin()}
	if c.failure != "" || len(c.b) > 0 {
		return Command{}, c.finish("command entry")
	}
	return v, nil
}

// SessionOp says what an entry of kind session does.
type SessionOp uint8

const (
	// SessionOpen opens a session. The session's id is SessionEntry.Session, or the entry's log index if that field is 0.
	SessionOpen SessionOp = 1
	// SessionClose ends the given session. It is not an error if the session has already ended.
	SessionClose SessionOp = 2
	// SessionKeep marks the given session as used, so that it does not expire.
	SessionKeep SessionOp = 3
)

// SessionEntry is the body of an entry of kind session: a MessagePack array of the operation and the session's id.
// For SessionOpen, the id is 0 unless the group is finalized.
type SessionEntry struct {
	Op      SessionOp
	Session uint64
}

// AppendSessionEntry appends the entry body of e.
func AppendSessionEntry(dst []byte, e SessionEntry) []byte {
	dst = appendArray(dst, 2)
	dst = appendUint(dst, uint64(e.Op))
	return appendUint(dst, e.Session)
}

// DecodeSessionEntry reads the body of a session entry. Errors match ErrMalformed. An unknown operation is an error too,
// because a replica must never skip an entry.
func DecodeSessionEntry(b []byte) (SessionEntry, error) {
	c := cursor{b: b}
	c.array(2)
	op := c.uint()
	e := SessionEntry{Op: SessionOp(op), Session: c.uint()}
	if op < uint64(SessionOpen) || op > uint64(SessionKeep) {
		c.fail("unknown session operation")
	}
	if err := c.finish("session entry"); err != nil {
		return SessionEntry{}, err
	}
	return e, nil
}

// AppendSessionID appends the result of a SessionOpen entry: the id of the new session.
func AppendSessionID(dst []byte, id uint64) []byte { return appendUint(dst, id) }

// DecodeSessionID reads the result of a SessionOpen entry.
func DecodeSessionID(b []byte) (uint64, error) {
	c := cursor{b: b}
	id := c.uint()
	return id, c.finish("session id")
}

func uintSize(v uint64) int {
	switch {
	case v < 1<<7:
		return 1
	case v < 1<<8:
		return 2
	case v < 1<<16:
		return 3
	case v < 1<<32:
		return 5
	}
	return 9
}

// appendBin appends a bin value in its shortest form.
func appendBin(dst, b []byte) []byte {
	switch n := len(b); {
	case n < 1<<8:
		dst = append(dst, 0xc4, byte(n))
	case n < 1<<16:
		dst = append(dst, 0xc5, byte(n>>8), byte(n))
	default:
		dst = binary.BigEndian.AppendUint32(append(dst, 0xc6), uint32(n))
	}
	return append(dst, b...)
}

// bin reads a bin value in its shortest form without copying it.
func (c *cursor) bin() []byte {
	var n uint64
	switch c.tag() {
	case 0xc4:
		n = c.number(1, 0)
	case 0xc5:
		n = c.number(2, 1<<8)
	case 0xc6:
		n = c.number(4, 1<<16)
	default:
		c.fail("not a bin value")
	}
	if n > uint64(len(c.b)) {
		c.fail("cut short")
		return nil
	}
	return c.take(int(n))
}

// AppliedVersion is the format version of the Applied, Session and Result records. An Applied record that includes Rules
// has the version appliedVersionRules instead.
const (
	AppliedVersion      = 1
	appliedVersionRules = 2
)

// Applied records how far a state machine has applied the log. It is the first record in a snapshot stream, and a
// durable state machine stores it with its state. Sessions is the number of session records that follow in the stream.
type Applied struct {
	Index           uint64
	Term            uint64
	Time            int64
	Chain           uint64
	MembershipIndex uint64
	Membership      []byte // encoded by AppendMembership
	Sessions        uint32
	// Rules is encoded only if the group is finalized, so that releases 0.1.0 and 0.2.0 can read its snapshots until then.
	// A durable state machine stores the rules in a separate record.
	Rules Rules
	// Trust is not part of this record. A snapshot keeps it among the sessions, where the clients of 0.11.0 accept it.
	Trust Trust
}

// ActiveRules returns the rules that the recorded state follows.
func (a *Applied) ActiveRules() Rules {
	if !a.Rules.Finalized() {
		return LegacyRules()
	}
	return a.Rules
}

// AppendApplied appends the encoding of an Applied record.
func AppendApplied(dst []byte, a Applied) []byte {
	if a.Rules.Finalized() {
		dst = appendUint(appendArray(dst, 9), appliedVersionRules)
	} else {
		dst = appendUint(appendArray(dst, 8), AppliedVersion)
	}
	dst = appendUint(dst, a.Index)
	dst = appendUint(dst, a.Term)
	dst = appendUint(dst, uint64(a.Time))
	dst = appendUint(dst, a.Chain)
	dst = appendUint(dst, a.MembershipIndex)
	dst = appendBin(dst, a.Membership)
	dst = appendUint(dst, uint64(a.Sessions))
	if a.Rules.Finalized() {
		dst = AppendRules(dst, a.Rules)
	}
	return dst
}

// DecodeApplied reads what AppendApplied wrote. The Membership field shares memory with b. An error matches ErrMalformed.
func DecodeApplied(b []byte) (Applied, error) {
	c := cursor{b: b}
	values, version := c.arrayUpTo(math.MaxInt32), c.uint()
	if c.failure == "" && version != AppliedVersion && version != appliedVersionRules {
		return Applied{}, fmt.Errorf("%w: state record has version %d, but this release reads versions %d and %d",
			ErrMalformed, version, AppliedVersion, appliedVersionRules)
	}
	if uint64(values) != 7+version {
		c.fail("wrong number of values")
	}
	a := Applied{Index: c.uint(), Term: c.uint(), Time: c.nonNegativeInt64(), Chain: c.uint(), MembershipIndex: c.uint()}
	a.Membership = c.bin()
	a.Sessions = c.uint32()
	if version == appliedVersionRules {
		if a.Rules = c.rules(); !a.Rules.Finalized() {
			c.fail("the record has rules, but its group is not finalized")
		}
	}
	if err := c.finish("state record"); err != nil {
		return Applied{}, err
	}
	return a, nil
}

// Session is one open session, without its results. Results says how many result records follow it in a snapshot stream.
type Session struct {
	ID        uint64
	Floor     uint64
	UsedIndex uint64 // the index of the last entry that used the session
	UsedTime  int64  // the cluster time of the entry at UsedIndex
	Results   uint32
}

// AppendSession appends the record of s.
func AppendSession(dst []byte, s Session) []byte {
	dst = appendArray(dst, 5)
	dst = appendUint(dst, s.ID)
	dst = appendUint(dst, s.Floor)
	dst = appendUint(dst, s.UsedIndex)
	dst = appendUint(dst, uint64(s.UsedTime))
	return appendUint(dst, uint64(s.Results))
}

// DecodeSession reads what AppendSession wrote. An error matches ErrMalformed.
func DecodeSession(b []byte) (Session, error) {
	c := cursor{b: b}
	c.array(5)
	s := Session{ID: c.uint(), Floor: c.uint(), UsedIndex: c.uint(), UsedTime: c.nonNegativeInt64(), Results: c.uint32()}
	if err := c.finish("session record"); err != nil {
		return Session{}, err
	}
	return s, nil
}

// Result is one result that a session keeps. Code is 0 if the result came from the state machine. Otherwise it is the
// code of the error that replaced the result.
type Result struct {
	Sequence uint64
	Code     Code
	Result   []byte
	// Index is the log index at which the command was executed. It is 0 if the group was not finalized then, because
	// releases 0.1.0 and 0.2.0 cannot read the field. In that case LocalIndex holds the index, if this server has executed
	// the entry since it started.
	Index      uint64
	LocalIndex uint64 // the in-memory substitute for Index; not encoded
}

// AppendResult appends the record of r.
func AppendResult(dst []byte, r Result) []byte {
	dst = appendArray(dst, 3+int(min(r.Index, 1)))
	dst = appendUint(dst, r.Sequence)
	dst = appendUint(dst, uint64(r.Code))
	dst = appendBin(dst, r.Result)
	if r.Index != 0 {
		dst = appendUint(dst, r.Index)
	}
	return dst
}

// DecodeResult reads what AppendResult wrote. The Result field shares memory with b. An error matches ErrMalformed.
func DecodeResult(b []byte) (Result, error) {
	c := cursor{b: b}
	values := c.arrayUpTo(4)
	r := Result{Sequence: c.uint()}
	code := c.uint()
	r.Code, r.Result = Code(code), c.bin()
	if values == 4 {
		r.Index = c.uint()
	}
	if values < 3 || values == 4 && r.Index == 0 {
		c.fail("wrong number of values")
	}
	if code > 1<<16-1 {
		c.fail("code is too large")
	}
	if err := c.finish("result record"); err != nil {
		return Result{}, err
	}
	return r, nil
}
