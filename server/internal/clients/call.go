package clients

import (
	"fmt"
	"sync"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Call is a request in progress. Completing it encodes the response for the client's connection. Calls are pooled, so a
// Backend must not use a Call after completing it.
type Call struct {
	k      *connection
	id     uint32
	method wire.Method
	silent bool // a notification: nobody wants the answer
	asked  bool // the answer is to carry its index
	index  raft.Index
	bytes  int
	limits raft.GroupLimits // of the group, for session_open; zero: not known
}

var calls = sync.Pool{New: func() any { return new(Call) }}

func (k *connection) newCall(r *wire.ClientRequest) *Call {
	call := calls.Get().(*Call)
	*call = Call{k: k, id: r.ID, method: r.Method, silent: r.Notification, asked: r.Indexed, bytes: len(r.Body) + requestOverhead}
	k.mu.Lock()
	k.outstanding++
	k.bytes += call.bytes
	k.mu.Unlock()
	return call
}

// Complete queues the response for the connection's writer and never blocks. Call either Complete or CompleteAt,
// exactly once.
func (c *Call) Complete(result []byte, err error) {
	k := c.k
	c.answer(result, err)
	k.poke()
	*c = Call{}
	calls.Put(c)
}

// CompleteAt is like Complete but also reports the last log index that the result reflects.
func (c *Call) CompleteAt(index raft.Index, result []byte, err error) {
	c.index = index
	c.Complete(result, err)
}

func (c *Call) answer(result []byte, err error) {
	k := c.k
	k.mu.Lock()
	defer k.mu.Unlock()
	k.outstanding--
	k.bytes -= c.bytes
	if !k.dead && !c.silent {
		k.expect(len(result))
		c.lay(&k.out, result, err)
	}
	if k.waiting > 0 {
		k.changed.Broadcast()
	}
}

// lay lays the response. The caller holds k.mu.
func (c *Call) lay(o *outbox, result []byte, err error) {
	// A result of any size may follow a few unread bytes. Otherwise the response to a ping could displace a result that
	// is larger than the limit, on every attempt.
	limit, unread := c.k.c.options.UnreadBytesMax, c.k.unread()
	if err == nil && len(result) > shortBytes && unread > min(pieceBytes, limit/2) && unread+len(result) > limit {
		err = withheld(c.method, limit)
	}
	if err != nil {
		result = nil
	}
	if len(result) >= outboxResultMin && (c.method == wire.MethodPropose || c.method == wire.MethodQuery || c.method == wire.MethodBackupRead) {
		head := o.room(requestOverhead)
		if c.asked {
			head = wire.AppendClientIndexedHead(head, c.id, c.index, len(result))
		} else {
			head = wire.AppendClientBytesHead(head, c.id, len(result))
		}
		o.grown(head)
		if c.method == wire.MethodBackupRead {
			o.write(result) // the server reuses its memory
		} else {
			o.refer(result)
		}
		return
	}
	o.grown(c.append(o.room(len(result)+requestOverhead), result, err))
}

// withheld is what is said instead of an answer that finds no room: it is true of what was only asked that nothing was done.
func withheld(m wire.Method, limit int) error {
	err := fmt.Errorf("%w: the response was dropped because the client is reading responses too slowly: "+
		"its unread responses would exceed %d bytes (ClientOptions.UnreadBytesMax)", wire.ErrBusy, limit)
	switch m {
	case wire.MethodQuery, wire.MethodMembers, wire.MethodPlanMembership, wire.MethodBackupOpen, wire.MethodBackupRead:
		return err
	}
	return fmt.Errorf("%w: %w", wire.ErrUnknown, err) // it was done; a command that is asked again, in its session, will be answered
}

func (c *Call) append(out, result []byte, err error) []byte {
	switch {
	case err != nil && c.asked && c.index > 0 && wire.ClassOf(err) == wire.ClassResult:
		return wire.AppendClientErrorAt(out, c.id, c.index, err)
	case err != nil:
		return wire.AppendClientError(out, c.id, c.k.c.backend.Hint(err))
	}
	switch c.method {
	case wire.MethodPropose, wire.MethodQuery:
		if c.asked {
			return wire.AppendClientIndexed(out, c.id, c.index, result)
		}
		return wire.AppendClientBytes(out, c.id, result)
	case wire.MethodBackupRead:
		return wire.AppendClientBytes(out, c.id, result)
	case wire.MethodBackupOpen, wire.MethodSnapshot, wire.MethodSetBack,
		wire.MethodMembers, wire.MethodChangeMembership, wire.MethodPlanMembership:
		return wire.AppendClientEncoded(out, c.id, result)
	case wire.MethodSessionOpen:
		session, err := wire.DecodeSessionID(result)
		if err != nil {
			return wire.AppendClientError(out, c.id, fmt.Errorf("%w: %w", wire.ErrUnknown, err))
		}
		return wire.AppendClientSession(out, c.id, wire.ClientSession{
			Session: session, ExpiryNanos: c.limits.SessionExpiryNanos, Window: uint64(c.limits.SessionResultsMax),
		})
	}
	return wire.AppendClientTrue(out, c.id)
}

// request hands in one request, or answers it at once. An error ends the connection; its reason has been told.
func (k *connection) request(raw []byte) error {
	r, answerable, err := wire.ParseClientRequest(raw)
	if err != nil {
		if !answerable {
			k.say(func(out []byte) []byte { return wire.AppendClientNotice(out, err) })
			k.told = true
			return err
		}
		k.respond(&r, func(out []byte) []byte { return wire.AppendClientError(out, r.ID, err) })
		return nil
	}
	if err := k.may(r.Method); err != nil {
		k.respond(&r, func(out []byte) []byte { return wire.AppendClientError(out, r.ID, err) })
		return nil
	}
	b := k.c.backend
	if r.Method == wire.MethodPropose && len(r.Body) > copyMin {
		if err := b.Refuses(r.Group, len(r.Body)); err != nil {
			k.respond(&r, func(out []byte) []byte { return wire.AppendClientError(out, r.ID, err) })
			return nil
		}
	}
	if r.Method == wire.MethodPropose && r.Session == 0 && r.Sequence|r.Floor != 0 {
		// A client that has lost its session's id: a retry would be executed again.
		err := fmt.Errorf("%w: a sequence number or floor requires a session", wire.ErrMalformed)
		k.respond(&r, func(out []byte) []byte { return wire.AppendClientError(out, r.ID, err) })
		return nil
	}
	r.Body = k.requests.Keep(r.Body)
	switch r.Method {
	case wire.MethodHello, wire.MethodStatus, wire.MethodPing:
		return k.cold(&r)
	case wire.MethodSessionClose, wire.MethodSessionKeep:
		if r.Session == 0 { // as a proposal it would open a session
			err := fmt.Errorf("%w: %s: the session id must not be 0", wire.ErrMalformed, r.Method)
			k.respond(&r, func(out []byte) []byte { return wire.AppendClientError(out, r.ID, err) })
			return nil
		}
	}
	call := k.newCall(&r)
	if r.Method == wire.MethodSessionOpen {
		call.limits = b.Limits(r.Group)
	}
	b.Do(r, call)
	return nil
}

// cold answers what needs no log.
func (k *connection) cold(r *wire.ClientRequest) error {
	var value any
	var refused error
	switch r.Method {
	case wire.MethodHello:
		hello := k.c.hello()
		switch {
		case r.Version != wire.ClientVersion:
			refused = fmt.Errorf("%w: %d; this server supports version %d", wire.ErrVersion, r.Version, wire.ClientVersion)
		case !r.Cluster.IsZero() && string(r.Cluster[:]) != string(hello.Cluster):
			refused = fmt.Errorf("%w: this server belongs to %s, not to %s", wire.ErrCluster, raft.ClusterID(hello.Cluster), r.Cluster)
		}
		value = hello
	case wire.MethodStatus:
		value, refused = k.c.backend.Status(r.Group)
	case wire.MethodPing:
		k.respond(r, func(out []byte) []byte { return wire.AppendClientTrue(out, r.ID) })
		return nil
	}
	k.respond(r, func(out []byte) []byte {
		if refused == nil {
			var err error
			if out, err = wire.AppendClientValue(out, r.ID, value); err == nil {
				return out
			}
			return wire.AppendClientError(out, r.ID, err)
		}
		return wire.AppendClientError(out, r.ID, refused)
	})
	if r.Method == wire.MethodHello && refused != nil {
		// What it sent behind its hello was meant for somebody else.
		k.told = true
		return refused
	}
	return nil
}

// respond answers a request from the reader, unless nobody wants the answer.
func (k *connection) respond(r *wire.ClientRequest, lay func(out []byte) []byte) {
	if !r.Notification {
		k.say(lay)
	}
}

func (k *connection) say(lay func(out []byte) []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.dead {
		k.out.lay(lay)
	}
	k.poke()
}
