package wire

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/raft"
)

// ClientResponse is a message from a server. It is either a response, [1, id, error, result], or a notification of why
// the server is about to close the connection, [2, "error", [error]].
type ClientResponse struct {
	ID           uint32
	Notification bool
	// Err is nil, a *NotLeaderError, a *NotYetError, a *feed.GoneError or a *RemoteError, which a Kind may wrap.
	Err error
	// Index is the log index of the state that produced an error of ClassResult, or 0 if the server did not report it.
	Index raft.Index
	// Result is the encoded result, one MessagePack value. It shares memory with the message.
	Result []byte
	// DroppedBytes is the size of a successful response whose result ResponseReader discarded, and otherwise 0. Result
	// is then empty. If the request asked for an index, Index holds it.
	DroppedBytes int64
	// IsLocal is true for the response to a LocalProposal. Result then holds the command's result unencoded, ClientIndexed
	// returns Index, and ClientInexact returns LocalInexact.
	IsLocal, LocalInexact bool
}

// ResultBytes returns the size of the encoded result. For a discarded result, it includes the response's header.
func (r *ClientResponse) ResultBytes() int64 { return max(int64(len(r.Result)), r.DroppedBytes) }

func appendResponseHead(buf []byte, id uint32) []byte {
	return append(appendUint(append(buf, 0x94, 0x01), uint64(id)), rpcNil)
}

// AppendClientBytes appends a response whose result is a byte string: propose and query.
func AppendClientBytes(buf []byte, id uint32, result []byte) []byte {
	return rpcAppendBytes(appendResponseHead(buf, id), result)
}

// AppendClientBytesHead is like AppendClientBytes, but omits the result. The caller must send the result, of the given
// size, next.
func AppendClientBytesHead(buf []byte, id uint32, size int) []byte {
	return raft.AppendEntryHeader(appendResponseHead(buf, id), size)
}

// AppendClientIndexed appends the response of a propose or query that asked for an index.
func AppendClientIndexed(buf []byte, id uint32, index raft.Index, result []byte) []byte {
	return append(AppendClientIndexedHead(buf, id, index, len(result)), result...)
}

// AppendClientIndexedHead is like AppendClientIndexed, but omits the result. The caller must send the result, of the
// given size, next.
func AppendClientIndexedHead(buf []byte, id uint32, index raft.Index, size int) []byte {
	return raft.AppendEntryHeader(appendUint(appendArray(appendResponseHead(buf, id), 2), uint64(index)), size)
}

// AppendClientInexact is like AppendClientIndexed, but marks index as inexact: the command is a retry, and was executed
// at an unknown earlier index.
func AppendClientInexact(buf []byte, id uint32, index raft.Index, result []byte) []byte {
	return appendBool(rpcAppendBytes(appendUint(appendArray(appendResponseHead(buf, id), 3), uint64(index)), result), false)
}

// ClientInexact reports whether the response was written by AppendClientInexact.
func (r *ClientResponse) ClientInexact() bool {
	if r.IsLocal {
		return r.LocalInexact
	}
	c := rpcCursor{b: r.Result}
	if c.array() < 3 {
		return false
	}
	c.skip()
	c.skip()
	return !c.bool() && !c.failed
}

// AppendClientTrue appends a response that only reports success: barrier, ping, session_close, session_keep.
func AppendClientTrue(buf []byte, id uint32) []byte {
	return appendBool(appendResponseHead(buf, id), true)
}

// ClientSession is the result of session_open, an array.
type ClientSession struct {
	Session uint64
	// ExpiryNanos is how long the session may stay unused before it expires, in cluster time. It is zero if the server does
	// not report it.
	ExpiryNanos int64
	// Window limits sequence numbers: they must be below the session's floor (Command.Floor) plus Window. If the server
	// does not report it, Window is zero and SequenceWindow applies.
	Window uint64
	// Token distinguishes the session from one that gets the same id after the cluster has lost entries (see Seen). It is
	// not encoded if it is zero.
	Token uint64
}

// AppendClientSession appends the response of session_open.
func AppendClientSession(buf []byte, id uint32, s ClientSession) []byte {
	values := []uint64{s.Session, uint64(max(s.ExpiryNanos, 0)), s.Window, s.Token}
	if s.Token == 0 {
		values = values[:3]
	}
	buf = appendArray(appendResponseHead(buf, id), len(values))
	for _, v := range values {
		buf = appendUint(buf, v)
	}
	return buf
}

// AppendClientError appends an error response: the code, the text, and its kind or, for a NotLeaderError, the leader.
func AppendClientError(buf []byte, id uint32, err error) []byte {
	buf = appendUint(append(buf, 0x94, 0x01), uint64(id))
	return append(appendError(buf, err), rpcNil)
}

// AppendClientErrorAt appends a response with an error of ClassResult and the log index of the state that produced the error.
// "Not yet" is a detail and has no code of its own, because old clients would retry an unknown code for ever.
func AppendClientErrorAt(buf []byte, id uint32, index raft.Index, err error) []byte {
	buf = appendUint(append(buf, 0x94, 0x01), uint64(id))
	buf = rpcAppendText(appendUint(appendArray(buf, 3), uint64(CodeOf(err))), err.Error())
	if errors.As(err, new(*NotYetError)) {
		buf = appendBool(appendStr(append(buf, 0x82), "not_yet"), true)
	} else {
		buf = append(buf, 0x81)
	}
	return append(appendUint(appendStr(buf, "index"), uint64(index)), rpcNil)
}

// AppendClientNotice appends the notification that a server sends before it closes a connection that broke the
// protocol.
func AppendClientNotice(buf []byte, err error) []byte {
	buf = appendStr(append(buf, 0x93, 0x02), "error")
	return appendError(append(buf, 0x91), err)
}

func appendError(buf []byte, err error) []byte {
	buf = appendUint(appendArray(buf, 3), uint64(CodeOf(err)))
	buf = rpcAppendText(buf, err.Error())
	if gone := (*feed.GoneError)(nil); errors.As(err, &gone) {
		return appendUint(appendStr(append(buf, 0x81), "index"), gone.First)
	}
	if hint, ok := errors.AsType[*NotLeaderError](err); ok && hint.Leader != 0 {
		buf = appendStr(append(buf, 0x82), "leader")
		buf = appendStr(appendUint(buf, uint64(hint.Leader)), "address")
		return rpcAppendText(buf, hint.Address)
	}
	if kind := KindOf(err); kind != "" {
		return rpcAppendText(appendStr(append(buf, 0x81), "kind"), string(kind))
	}
	return append(buf, rpcNil)
}

// ParseClientResponse parses a message from ClientReader. Every error matches ErrMalformed. After an error, close the
// connection: there is no way to tell which request the message answered.
func ParseClientResponse(raw []byte) (r ClientResponse, err error) {
	c := rpcCursor{b: raw}
	n, kind := c.array(), c.uint()
	switch {
	case !c.failed && n == 4 && kind == 1:
		r.ID = c.uint32()
		if !c.skipNil() {
			r.Index, r.Err = c.error()
		}
		r.Result = c.skip()
	case !c.failed && n == 3 && kind == 2:
		r.Notification = true
		c.bytes()
		if c.array() == 1 {
			_, r.Err = c.error()
		}
	default:
		c.failed = true
	}
	if c.failed || len(c.b) != 0 {
		return ClientResponse{}, fmt.Errorf("%w: a response must be [1, id, error, result]", ErrMalformed)
	}
	return r, nil
}

// error reads an error value and the index in its detail map. It skips elements and keys that this version does not
// know.
func (c *rpcCursor) error() (index raft.Index, err error) {
	n := c.array()
	if n < 2 {
		c.failed = true
		return 0, nil
	}
	code := c.uint()
	text := string(c.bytes())
	if c.failed || code == 0 || code > 999 {
		c.failed = true
		return 0, nil
	}
	var hint NotLeaderError
	var kind Kind
	notYet := false
	for i := 2; i < n && !c.failed; i++ {
		if i > 2 || c.peekToken().kind != rpcMap {
			c.skip()
			continue
		}
		for range c.mapPairs() {
			switch string(c.bytes()) {
			case "leader":
				hint.Leader = raft.ServerID(c.uint())
			case "address":
				hint.Address = string(c.bytes())
			case "index":
				index = raft.Index(c.uint())
			case "not_yet":
				notYet = c.bool()
			case "kind":
				kind = Kind(c.bytes())
			default:
				c.skip()
			}
			if c.failed {
				return 0, nil
			}
		}
	}
	if Code(code) == CodeNotLeader {
		return 0, &hint
	}
	if Code(code) == CodeFeedGone {
		return 0, &feed.GoneError{First: uint64(index)}
	}
	if Code(code) == CodeQuery && notYet {
		return index, &NotYetError{Index: index}
	}
	if Code(code).Class() != ClassResult {
		index = 0
	}
	if kind == "" {
		kind = inferErrorKind(Code(code), text)
	}
	return index, kind.Mark(&RemoteError{Code: Code(code), Text: text})
}

// ClientBytes reads the result of propose and query. The bytes share memory with the message.
func (r *ClientResponse) ClientBytes() ([]byte, error) {
	c := rpcCursor{b: r.Result}
	b := c.bytes()
	return b, c.checkResult("a byte string")
}

// ClientIndexed reads the result of a propose or query that asked for an index. The bytes share memory with the message.
func (r *ClientResponse) ClientIndexed() (index raft.Index, b []byte, err error) {
	if r.IsLocal {
		return r.Index, r.Result, nil
	}
	c := rpcCursor{b: r.Result}
	n := c.array()
	index, b = raft.Index(c.uint()), c.bytes()
	for i := 2; i < n && !c.failed; i++ {
		c.skip()
	}
	return index, b, c.checkResult("an index and a byte string")
}

// ClientSession reads the result of session_open.
func (r *ClientResponse) ClientSession() (s ClientSession, err error) {
	c := rpcCursor{b: r.Result}
	n := c.array()
	s.Session = c.uint()
	expiry := c.uint()
	s.Window = c.uint()
	for i := 3; i < n && !c.failed; i++ {
		if i == 3 && c.peekToken().kind == rpcUint {
			s.Token = c.uint()
			continue
		}
		c.skip()
	}
	if s.Session == 0 || expiry > 1<<62 {
		c.failed = true
	}
	s.ExpiryNanos = int64(expiry)
	return s, c.checkResult("a session, its expiry and its window")
}

func (c *rpcCursor) checkResult(want string) error {
	if c.failed || len(c.b) != 0 {
		return fmt.Errorf("%w: the result is not %s", ErrMalformed, want)
	}
	return nil
}
