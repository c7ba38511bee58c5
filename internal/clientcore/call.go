package clientcore

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Op selects the operation of a call.
type Op uint8

// The operations. Package client documents their bodies and results.
const (
	OpPropose            Op = 1
	OpQuery              Op = 2
	OpQueryLocal         Op = 3
	OpBarrier            Op = 4
	OpStatus             Op = 5
	OpMembers            Op = 6
	OpChangeMembership   Op = 7
	OpPlanMembership     Op = 8
	OpTransferLeadership Op = 9
	OpStepDown           Op = 10

	// The core makes the following requests for itself.
	opHello        Op = 11
	opSessionOpen  Op = 12
	opSessionKeep  Op = 13
	opSessionClose Op = 14
	opPing         Op = 15
	opProbeLeader  Op = 16 // a barrier, which succeeds only on the leader
	opCheckHistory Op = 17 // a barrier that checks that the leader still has the entries this client has seen
)

var opMethods = [...]wire.Method{
	OpPropose: wire.MethodPropose, OpQuery: wire.MethodQuery, OpQueryLocal: wire.MethodQuery, OpBarrier: wire.MethodBarrier,
	OpStatus: wire.MethodStatus, OpMembers: wire.MethodMembers, OpChangeMembership: wire.MethodChangeMembership,
	OpPlanMembership: wire.MethodPlanMembership, OpTransferLeadership: wire.MethodTransferLeadership,
	OpStepDown: wire.MethodStepDown, opHello: wire.MethodHello,
	opSessionOpen: wire.MethodSessionOpen, opSessionKeep: wire.MethodSessionKeep, opSessionClose: wire.MethodSessionClose,
	opPing: wire.MethodPing, opProbeLeader: wire.MethodBarrier, opCheckHistory: wire.MethodBarrier,
}

// isInternal reports whether the core made the request for itself. No caller waits for such a request.
func (o Op) isInternal() bool { return o >= opHello }

// hasEffect reports whether the operation changes the cluster, so that a lost response leaves the outcome unknown.
func (o Op) hasEffect() bool {
	return o == OpPropose || o == OpChangeMembership || o == OpTransferLeadership || o == OpStepDown
}

// isUnsafeToRetry reports whether the call must not be retried after an unknown outcome. A second attempt could depose
// the next leader too.
func (k *call) isUnsafeToRetry() bool {
	return k.op == OpStepDown || k.op == OpTransferLeadership && string(k.body) == transferToAnyVoter
}

// mayHaveHadEffect reports whether the call's outcome would be unknown if it ended now.
func (k *call) mayHaveHadEffect() bool {
	return k.op.hasEffect() && (k.maybeExecuted || k.state == callInFlight)
}

// transferToAnyVoter is the body of a leadership transfer that lets the leader choose the target.
var transferToAnyVoter = string(AppendTransfer(nil, 0))

// AppendTransfer appends the body of an OpTransferLeadership call.
func AppendTransfer(dst []byte, to raft.ServerID) []byte {
	return binary.BigEndian.AppendUint64(dst, uint64(to))
}

// decodeTransferTarget decodes the output of AppendTransfer. For any other input it returns an id that no server has,
// so the leader refuses the transfer.
func decodeTransferTarget(body []byte) raft.ServerID {
	if len(body) != 8 {
		return ^raft.ServerID(0)
	}
	return raft.ServerID(binary.BigEndian.Uint64(body))
}

// acceptsAnyServer reports whether the caller has asked for a stale read.
func (k *call) acceptsAnyServer() bool { return k.anyServer || k.consistency.Level == raft.Stale }

// isQuery reports whether the operation reads from the state machine.
func (o Op) isQuery() bool { return o == OpQuery || o == OpQueryLocal }

// isIndexed reports whether the response to the operation includes a log index.
func (o Op) isIndexed() bool { return o == OpPropose || o.isQuery() }

// CheckConsistency validates the optional consistency argument and returns the level to use. The default is
// linearizable.
func CheckConsistency(op Op, given []raft.Consistency) (c raft.Consistency, err error) {
	switch {
	case op == OpQueryLocal && len(given) == 0:
		return raft.Consistency{Level: raft.Stale}, nil
	case len(given) == 0:
		return c, nil
	case len(given) > 1 || op != OpQuery:
		return c, fmt.Errorf("%w: operation %d was given %d consistency arguments, but OpQuery accepts at most one and other operations accept none", wire.ErrMalformed, op, len(given))
	}
	if err := given[0].Validate(); err != nil {
		return c, fmt.Errorf("%w: %w", wire.ErrMalformed, err)
	}
	return given[0], nil
}

// callState identifies the one list or place that holds a call.
type callState uint8

const (
	callFree           callState = iota // in Core.freeCalls
	callQueued                          // in Core.queuedProposals or route.queued
	callAwaitingResend                  // a proposal waiting to be resent with the same session and sequence number
	callInFlight                        // in link.inFlight
	callDelayed                         // in route.delayed, waiting for its backoff to expire
	callParked                          // in link.parked: a query that waits on the server for a change
)

// call is one request, from Start until its outcome is reported.
type call struct {
	op            Op
	state         callState
	arrivalNumber uint64 // orders calls by their start
	generation    uint32 // increases each time this struct is reused, which invalidates older Handles
	body          []byte
	tag           any

	consistency raft.Consistency
	anyServer   bool       // the query began as a stale one, so it does not need the leader
	seenIndex   raft.Index // Core.seenIndex when the call was sent
	resultIndex uint64     // the result's log index (Done.Index), once the call has succeeded
	losses      uint32     // historyState.losses when the call was sent

	session  uint64 // the session that sequence belongs to, or 0 if there is none
	sequence uint64
	floor    uint64  // the session's lowest pending sequence number, as sent in the latest attempt
	window   *window // the session's window; nil unless the call holds a sequence number in an open session
	// maybeExecuted is set once an attempt has an unknown outcome. From then on, no error may claim that the command or
	// admin request had no effect, unless window.provesRefusal shows it. The flag is irrelevant for reads.
	maybeExecuted bool
	lastError     error // the error of the latest failed attempt

	delayCount   int           // how often delayCall has delayed this call
	delayedUntil time.Duration // when the current delay ends

	link      *link
	requestID uint32
	sentAt    time.Duration

	prev, next *call
}

// Handle identifies a call so that it can be cancelled. The zero Handle does not refer to any call.
type Handle struct {
	call       *call
	generation uint32
	group      *GroupCore // the call's group; nil unless the call was made on a client from Client.Group
}

// IsShared reports whether a multiplexer runs the call, and so must cancel it.
func IsShared(h Handle) bool { return h.group != nil }

// callList is a doubly linked list of calls. A call is in at most one list.
type callList struct {
	first, last *call
	length      int
}

func (l *callList) push(k *call) { l.insert(l.last, k) }

// insert links k directly after the given call, or at the front if that call is nil.
func (l *callList) insert(after, k *call) {
	l.length++
	k.prev = after
	if after == nil {
		k.next, l.first = l.first, k
	} else {
		k.next, after.next = after.next, k
	}
	if k.next == nil {
		l.last = k
	} else {
		k.next.prev = k
	}
}

// insertByArrival inserts k in order of arrival, so that a refused call is retried before newer calls are sent.
func (l *callList) insertByArrival(k *call) {
	// Search from both ends, so that requeuing thousands of waiting queries in arrival order stays fast.
	front, back := l.first, l.last
	for back != nil && back.arrivalNumber > k.arrivalNumber {
		if front.arrivalNumber > k.arrivalNumber {
			l.insert(front.prev, k)
			return
		}
		front, back = front.next, back.prev
	}
	l.insert(back, k)
}

func (l *callList) remove(k *call) {
	l.length--
	if k.prev == nil {
		l.first = k.next
	} else {
		k.prev.next = k.next
	}
	if k.next == nil {
		l.last = k.prev
	} else {
		k.next.prev = k.prev
	}
	k.prev, k.next = nil, nil
}

// callTable assigns request ids to a link's calls, and finds a call by its id. An id's low bits index an array. Ids whose
// array element is in use are skipped, so no hashing is needed. The zero value is ready to use.
type callTable struct {
	slots  []*call // calls by request id modulo the length, a power of two; at most half full
	count  int
	lastID uint32
}

func (t *callTable) slot(id uint32) **call { return &t.slots[id&uint32(len(t.slots)-1)] }

// add inserts k into the table, and sets k.requestID to an unused id.
func (t *callTable) add(k *call) {
	if old := t.slots; 2*t.count >= len(old) {
		t.slots = make([]*call, max(4, 2*len(old)))
		for _, other := range old {
			if other != nil {
				*t.slot(other.requestID) = other
			}
		}
	}
	for t.lastID++; *t.slot(t.lastID) != nil; t.lastID++ {
	}
	k.requestID, *t.slot(t.lastID) = t.lastID, k
	t.count++
}

func (t *callTable) find(id uint32) *call {
	if t.count > 0 {
		if k := *t.slot(id); k != nil && k.requestID == id {
			return k
		}
	}
	return nil
}

func (t *callTable) remove(k *call) {
	*t.slot(k.requestID) = nil
	t.count--
}
