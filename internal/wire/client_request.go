package wire

import (
	"fmt"
	"math"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// ClientVersion is the version of the client protocol that this package speaks; docs/spec/client-protocol.md describes it.
const ClientVersion = 1

// Method is a method of the client protocol.
type Method uint8

// The methods, each with its parameters.
const (
	MethodHello        Method = 1  // version, cluster id or nil
	MethodPropose      Method = 2  // group, session, sequence, floor, command, optional true to request the index
	MethodQuery        Method = 3  // group, query, consistency: an integer or an array
	MethodSessionOpen  Method = 4  // group
	MethodSessionClose Method = 5  // group, session
	MethodSessionKeep  Method = 6  // group, session
	MethodBarrier      Method = 7  // group, optionally followed by the fields of Seen
	MethodStatus       Method = 8  // group, or nil for all
	MethodMembers      Method = 9  // group
	MethodPing         Method = 10 // no parameters

	MethodChangeMembership   Method = 11 // group, changes, from, forced, cancel
	MethodPlanMembership     Method = 12 // as MethodChangeMembership
	MethodTransferLeadership Method = 13 // group, server
	MethodStepDown           Method = 14 // group

	MethodBackupOpen Method = 15 // group, history: a boolean
	MethodBackupRead Method = 16 // group, backup, offset

	MethodSnapshot Method = 17 // group
	MethodRollback Method = 18 // group, step

	MethodUpgradeStatus     Method = 19 // group
	MethodUpgrade           Method = 20 // group, action: an integer
	MethodCheck             Method = 21 // group, action: a string
	MethodSavedStateOpen    Method = 22 // group, index
	MethodReleaseQuarantine Method = 23 // group
	MethodReplaceState      Method = 24 // group, force

	MethodLogRead         Method = 25 // group, and the fields of LogCursor
	MethodBackupOpenPaced Method = 26 // as MethodBackupOpen
	MethodBackupRecord    Method = 27 // group, index, time

	MethodWait       Method = 28 // as MethodQuery
	MethodWaitCancel Method = 29 // the id of a wait request

	MethodFeedRead         Method = 30 // group, and the fields of FeedRequest
	MethodFeedSnapshot     Method = 31 // group, lowest index
	MethodFeedSnapshotRead Method = 32 // as MethodBackupRead

	MethodStatusPage Method = 40 // the lowest group id to include in the page
	MethodForceStart Method = 41 // the group of the catalog

	MethodArchiveRecord Method = 42 // as MethodBackupRecord, and the longest lag

	MethodInvite Method = 43 // group, an encoded Invitation

	MethodBootstrap Method = 44 // group
	MethodRevoke    Method = 45 // group, an encoded RevokeRequest

	MethodRows   Method = 50 // group, and the fields of RowsRequest
	MethodSchema Method = 51 // group
)

// MethodLast is the highest method number.
const MethodLast = MethodSchema

var methodNames = [...]string{
	MethodHello: "hello", MethodPropose: "propose", MethodQuery: "query", MethodSessionOpen: "session_open",
	MethodSessionClose: "session_close", MethodSessionKeep: "session_keep", MethodBarrier: "barrier",
	MethodStatus: "status", MethodMembers: "members", MethodPing: "ping",
	MethodChangeMembership: "change_membership", MethodPlanMembership: "plan_membership",
	MethodTransferLeadership: "transfer_leadership", MethodStepDown: "step_down",
	MethodBackupOpen: "backup_open", MethodBackupRead: "backup_read", MethodSnapshot: "snapshot",
	MethodRollback: "set_back", MethodUpgradeStatus: "upgrade_status", MethodUpgrade: "upgrade", MethodCheck: "check",
	MethodSavedStateOpen: "saved_state_open", MethodReleaseQuarantine: "release_quarantine", MethodReplaceState: "replace_state",
	MethodBackupOpenPaced: "backup_open_paced", MethodBackupRecord: "backup_record", MethodArchiveRecord: "archive_record",
	MethodLogRead: "log_read", MethodBootstrap: "bootstrap", MethodRevoke: "revoke",
	MethodFeedRead: "feed_read", MethodFeedSnapshot: "feed_snapshot", MethodFeedSnapshotRead: "feed_snapshot_read",
	MethodWait: "wait", MethodWaitCancel: "wait_cancel",
	MethodStatusPage: "status_page", MethodForceStart: "force_start", MethodInvite: "invite",
	MethodRows: "rows", MethodSchema: "schema",
}

// methodParams is how many parameters each method takes.
var methodParams = [...]int{
	MethodHello: 2, MethodPropose: 5, MethodQuery: 3, MethodSessionOpen: 1, MethodSessionClose: 2, MethodSessionKeep: 2,
	MethodBarrier: 1, MethodStatus: 1, MethodMembers: 1, MethodPing: 0,
	MethodChangeMembership: 5, MethodPlanMembership: 5, MethodTransferLeadership: 2, MethodStepDown: 1,
	MethodBackupOpen: 2, MethodBackupRead: 3, MethodSnapshot: 1, MethodRollback: 2,
	MethodUpgradeStatus: 1, MethodUpgrade: 2, MethodCheck: 2, MethodSavedStateOpen: 2, MethodReleaseQuarantine: 1, MethodReplaceState: 2,
	MethodBackupOpenPaced: 2, MethodBackupRecord: 3, MethodArchiveRecord: 4,
	MethodLogRead: 5, MethodBootstrap: 1, MethodRevoke: 2,
	MethodFeedRead: 4, MethodFeedSnapshot: 2, MethodFeedSnapshotRead: 3,
	MethodWait: 3, MethodWaitCancel: 1,
	MethodStatusPage: 1, MethodForceStart: 1, MethodInvite: 2,
	MethodRows: 5, MethodSchema: 1,
}

// String returns the method's name on the wire.
func (m Method) String() string {
	if m > 0 && int(m) < len(methodNames) {
		return methodNames[m]
	}
	return fmt.Sprintf("method-%d", uint8(m))
}

func methodOf(name []byte) (Method, bool) {
	for m := MethodHello; m <= MethodLast; m++ {
		if len(name) > 0 && string(name) == methodNames[m] {
			return m, true
		}
	}
	return 0, false
}

// consistencyParams is the length of a consistency array: level, maximum age in nanoseconds, minimum index, and the flag
// ClientRequest.Any.
const consistencyParams = 4

// ClientRequest is one request of a client: [0, id, method, params]. The Method constants list each method's fields.
type ClientRequest struct {
	ID           uint32 // chosen by the client, comes back in the response
	Notification bool   // sent as [2, method, params]: wants no response
	Method       Method

	Group    raft.GroupID // in a status request, zero means all groups
	Session  uint64       // in a propose request, zero means no session
	Sequence uint64
	Floor    uint64
	// Body is the command, the query, or the output of AppendClientChange. In a parsed request, it shares memory with
	// the message.
	Body   []byte
	Change *raft.MembershipChange // parsed from Body
	To     raft.ServerID          // target of a leadership transfer; zero: the leader chooses
	// Consistency says how up to date the answer to a query must be.
	Consistency raft.Consistency
	// Any lets any server answer a query. Without it, servers other than the leader answer only Stale queries.
	Any bool
	// Indexed asks for the log index along with the result of propose or query. It also selects the array form of a
	// query's consistency. The integer form can express only Linearizable and Stale, and cannot express Any.
	Indexed bool
	Seen    Seen   // for a barrier: what the client has already seen of the group's history
	WaitID  uint32 // the wait request to cancel
	Version uint64
	Cluster raft.ClusterID // for hello: the expected cluster id; zero accepts any cluster
	// History asks for a backup from which earlier states can be restored as well.
	History bool
	Backup  uint64 // the id of an open backup, as returned by backup_open
	Offset  uint64 // offset in the backup of the part to read
	// BackupIndex is the last entry of a stored backup, and BackupTime is its time in nanoseconds since 1970.
	BackupIndex raft.Index
	BackupTime  int64
	LagMax      time.Duration // in archive_record: how old BackupTime may get before the archive counts as behind
	Cursor      LogCursor
	Feed        FeedRequest
	Rows        *RowsRequest

	Upgrade UpgradeAction
	Check   CheckAction
	Saved   raft.Index // the index of a saved state; zero: the old state that the last replace_state kept
	Force   bool       // replace the state even if no check has shown that the leader agrees with the majority
}

// AppendClientRequest appends the request in its encoded form. A caller that reuses buf allocates nothing.
func AppendClientRequest(buf []byte, r *ClientRequest) []byte {
	if r.Notification {
		buf = append(buf, 0x93, 0x02)
	} else {
		buf = appendUint(append(buf, 0x94, 0x00), uint64(r.ID))
	}
	buf = rpcAppendText(buf, methodNames[r.Method])
	params := methodParams[r.Method]
	if r.Method == MethodPropose && r.Indexed || r.Method == MethodRows && r.Rows.Follows {
		params++
	}
	if r.Method == MethodBarrier && r.Seen != (Seen{}) {
		buf = appendUint(append(buf, 0x90|byte(params+seenParams)), uint64(r.Group))
		return appendUint(appendUint(appendUint(buf, uint64(r.Seen.Index)), r.Seen.Session), r.Seen.Token)
	}
	buf = append(buf, 0x90|byte(params))
	return r.appendParams(buf)
}

func (r *ClientRequest) appendParams(buf []byte) []byte {
	switch r.Method {
	case MethodHello:
		buf = appendUint(buf, r.Version)
		if r.Cluster.IsZero() {
			return append(buf, rpcNil)
		}
		return rpcAppendBytes(buf, r.Cluster[:])
	case MethodPropose:
		buf = appendUint(buf, uint64(r.Group))
		buf = appendUint(buf, r.Session)
		buf = appendUint(buf, r.Sequence)
		buf = rpcAppendBytes(appendUint(buf, r.Floor), r.Body)
		if r.Indexed {
			buf = appendBool(buf, true)
		}
		return buf
	case MethodWaitCancel:
		return appendUint(buf, uint64(r.WaitID))
	case MethodQuery, MethodWait:
		return r.appendQuery(buf)
	case MethodSessionClose, MethodSessionKeep:
		return appendUint(appendUint(buf, uint64(r.Group)), r.Session)
	case MethodStatus:
		if r.Group == 0 {
			return append(buf, rpcNil)
		}
		return appendUint(buf, uint64(r.Group))
	case MethodChangeMembership, MethodPlanMembership:
		return append(appendUint(buf, uint64(r.Group)), r.Body...)
	case MethodTransferLeadership:
		return appendUint(appendUint(buf, uint64(r.Group)), uint64(r.To))
	case MethodSessionOpen, MethodBarrier, MethodMembers, MethodStepDown, MethodSnapshot, MethodUpgradeStatus, MethodReleaseQuarantine,
		MethodStatusPage, MethodForceStart, MethodBootstrap, MethodSchema:
		return appendUint(buf, uint64(r.Group))
	case MethodRollback, MethodInvite, MethodRevoke:
		return rpcAppendBytes(appendUint(buf, uint64(r.Group)), r.Body)
	case MethodBackupOpen, MethodBackupOpenPaced:
		return appendBool(appendUint(buf, uint64(r.Group)), r.History)
	case MethodBackupRecord, MethodArchiveRecord:
		return r.appendBackupRecord(buf)
	case MethodFeedRead:
		return appendBool(appendUint(appendUint(appendUint(buf, uint64(r.Group)), r.Feed.From), r.Feed.Chain), r.Feed.Wait)
	case MethodFeedSnapshot:
		return appendUint(appendUint(buf, uint64(r.Group)), r.Feed.From)
	case MethodBackupRead, MethodFeedSnapshotRead:
		return appendUint(appendUint(appendUint(buf, uint64(r.Group)), r.Backup), r.Offset)
	case MethodLogRead:
		buf = appendUint(appendUint(buf, uint64(r.Group)), uint64(r.Cursor.Index))
		return appendUint(appendUint(appendUint(buf, uint64(r.Cursor.Term)), r.Cursor.Chain), r.Cursor.Epoch)
	case MethodRows:
		return r.Rows.appendTo(appendUint(buf, uint64(r.Group)))
	case MethodUpgrade:
		return appendUint(appendUint(buf, uint64(r.Group)), uint64(r.Upgrade))
	case MethodCheck:
		return rpcAppendText(appendUint(buf, uint64(r.Group)), string(r.Check))
	case MethodSavedStateOpen:
		return appendUint(appendUint(buf, uint64(r.Group)), uint64(r.Saved))
	case MethodReplaceState:
		return appendBool(appendUint(buf, uint64(r.Group)), r.Force)
	}
	return buf
}

func (r *ClientRequest) appendQuery(buf []byte) []byte {
	buf = appendUint(buf, uint64(r.Group))
	buf = rpcAppendBytes(buf, r.Body)
	if !r.Indexed {
		return appendUint(buf, uint64(r.Consistency.Level))
	}
	buf = appendUint(appendArray(buf, consistencyParams), uint64(r.Consistency.Level))
	buf = appendUint(appendUint(buf, uint64(r.Consistency.MaxAge)), uint64(r.Consistency.MinIndex))
	return appendBool(buf, r.Any)
}

// ParseClientRequest parses a message from ClientReader. Every error matches ErrMalformed. If a request is invalid but
// its id is readable, ID is set and answerable is true: the server can respond with the error and keep the connection
// open.
func ParseClientRequest(raw []byte) (r ClientRequest, answerable bool, err error) {
	c := rpcCursor{b: raw}
	n, kind := c.array(), c.uint()
	switch {
	case !c.failed && n == 4 && kind == 0:
		r.ID = c.uint32()
	case !c.failed && n == 3 && kind == 2:
		r.Notification = true
	default:
		return r, false, fmt.Errorf("%w: a request must be [0, id, method, params]", ErrMalformed)
	}
	if c.failed {
		return r, false, fmt.Errorf("%w: a request's id must be a 32-bit integer", ErrMalformed)
	}
	name := c.bytes()
	if c.failed {
		return r, true, fmt.Errorf("%w: the method name must be a string", ErrMalformed)
	}
	method, ok := methodOf(name)
	if !ok {
		return r, true, fmt.Errorf("%w: no method %.40q in protocol version %d", ErrMalformed, name, ClientVersion)
	}
	r.Method = method
	// Unknown parameters are rejected rather than skipped, because ignoring them could change the request's meaning.
	n = c.array()
	if method == MethodPropose && n == methodParams[method]+1 {
		r.Indexed = true
		n--
	}
	hasSeen := method == MethodBarrier && n == methodParams[method]+seenParams
	hasPosition := method == MethodRows && n == methodParams[method]+1
	if c.failed || n != methodParams[method] && !hasSeen && !hasPosition {
		return r, true, fmt.Errorf("%w: %s takes an array of %d parameters", ErrMalformed, method, methodParams[method])
	}
	if err := r.parseParams(&c); err != nil {
		return r, true, err
	}
	if hasSeen {
		r.Seen = Seen{Index: raft.Index(c.uint()), Session: c.uint(), Token: c.uint()}
	}
	if hasPosition {
		r.Rows.Follows, r.Rows.Position = true, string(c.bytes())
	}
	if c.failed || len(c.b) != 0 {
		return r, true, fmt.Errorf("%w: a parameter of %s has the wrong type", ErrMalformed, method)
	}
	return r, true, nil
}

func (r *ClientRequest) parseParams(c *rpcCursor) error {
	switch r.Method {
	case MethodHello:
		return r.parseHello(c)
	case MethodStatus:
		if c.skipNil() {
			return nil
		}
	case MethodPing:
		return nil
	case MethodWaitCancel:
		r.WaitID = c.uint32()
		return nil
	}
	r.Group = raft.GroupID(c.uint())
	switch r.Method {
	case MethodPropose:
		r.Session, r.Sequence, r.Floor = c.uint(), c.uint(), c.uint()
		r.Body = c.bytes()
		if r.Indexed && !c.bool() && !c.failed {
			return fmt.Errorf("%w: the sixth parameter of propose must be true or omitted", ErrMalformed)
		}
	case MethodQuery, MethodWait:
		r.Body = c.bytes()
		return r.parseConsistency(c)
	case MethodSessionClose, MethodSessionKeep:
		r.Session = c.uint()
	case MethodTransferLeadership:
		r.To = raft.ServerID(c.uint())
	case MethodBackupOpen, MethodBackupOpenPaced:
		r.History = c.bool()
	case MethodRollback, MethodInvite, MethodRevoke:
		r.Body = c.bytes()
	case MethodBackupRecord, MethodArchiveRecord:
		return r.parseBackupRecord(c)
	case MethodFeedRead:
		r.Feed = FeedRequest{From: c.uint(), Chain: c.uint(), Wait: c.bool()}
	case MethodFeedSnapshot:
		r.Feed.From = c.uint()
	case MethodBackupRead, MethodFeedSnapshotRead:
		r.Backup, r.Offset = c.uint(), c.uint()
	case MethodLogRead:
		r.Cursor = LogCursor{Index: raft.Index(c.uint()), Term: raft.Term(c.uint()), Chain: c.uint(), Epoch: c.uint()}
	case MethodRows:
		r.Rows = c.rowsRequest()
	case MethodUpgrade:
		action := c.uint()
		if action > uint64(UpgradeActionMax) {
			return fmt.Errorf("%w: unknown upgrade action %d", ErrMalformed, action)
		}
		r.Upgrade = UpgradeAction(action)
	case MethodCheck:
		r.Check = CheckAction(c.bytes())
		if !c.failed {
			return r.Check.Validate()
		}
	case MethodSavedStateOpen:
		r.Saved = raft.Index(c.uint())
	case MethodReplaceState:
		r.Force = c.bool()
	case MethodChangeMembership, MethodPlanMembership:
		return r.parseChange(c)
	}
	return nil
}

func (r *ClientRequest) parseChange(c *rpcCursor) error {
	whole := c.b
	change, err := c.membershipChange()
	if err != nil {
		return err
	}
	r.Body, r.Change = whole[:len(whole)-len(c.b):len(whole)-len(c.b)], &change
	return nil
}

func (r *ClientRequest) appendBackupRecord(buf []byte) []byte {
	buf = appendUint(appendUint(appendUint(buf, uint64(r.Group)), uint64(r.BackupIndex)), uint64(r.BackupTime))
	if r.Method == MethodArchiveRecord {
		buf = appendUint(buf, uint64(r.LagMax))
	}
	return buf
}

func (r *ClientRequest) parseBackupRecord(c *rpcCursor) error {
	r.BackupIndex, r.BackupTime = raft.Index(c.uint()), int64(c.uint())
	if !c.failed && (r.BackupIndex == 0 || r.BackupTime <= 0) {
		return fmt.Errorf("%w: the index and the time of a backup must be positive", ErrMalformed)
	}
	if r.Method == MethodArchiveRecord {
		if r.LagMax = time.Duration(c.uint()); !c.failed && r.LagMax <= 0 {
			return fmt.Errorf("%w: the lag of an archive must be positive", ErrMalformed)
		}
	}
	return nil
}

func (r *ClientRequest) parseHello(c *rpcCursor) error {
	r.Version = c.uint()
	if c.skipNil() {
		return nil
	}
	id := c.bytes()
	if !c.failed && len(id) != len(r.Cluster) {
		return fmt.Errorf("%w: a cluster id must have %d bytes, not %d", ErrMalformed, len(r.Cluster), len(id))
	}
	copy(r.Cluster[:], id)
	return nil
}

// parseConsistency reads the consistency of a query as either an integer or an array.
func (r *ClientRequest) parseConsistency(c *rpcCursor) error {
	if c.peekToken().kind != rpcArray {
		level := c.uint()
		if level > uint64(raft.Stale) {
			return fmt.Errorf("%w: consistency must be 0 (linearizable), 1 (stale) or an array, not %d", ErrMalformed, level)
		}
		r.Consistency.Level = raft.Level(level)
		return nil
	}
	if n := c.array(); !c.failed && n != consistencyParams {
		return fmt.Errorf("%w: a consistency array must have %d elements, not %d", ErrMalformed, consistencyParams, n)
	}
	level, age := c.uint(), c.uint()
	r.Consistency.MinIndex = raft.Index(c.uint())
	r.Any, r.Indexed = c.bool(), true
	if c.failed {
		return nil
	}
	if level > math.MaxUint8 || age > math.MaxInt64 {
		return fmt.Errorf("%w: consistency level %d or maximum age %d ns is out of range", ErrMalformed, level, age)
	}
	r.Consistency.Level, r.Consistency.MaxAge = raft.Level(level), time.Duration(age)
	if err := r.Consistency.Validate(); err != nil {
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return nil
}

// ClientRequestID reads the id from the first bytes of a request, so that the server can respond to a request that is
// too long to read.
func ClientRequestID(prefix []byte) (id uint32, ok bool) {
	c := rpcCursor{b: prefix}
	t := c.peekToken()
	if c.failed || t.kind != rpcArray || t.children != 4 {
		return 0, false
	}
	c.take(t)
	kind := c.uint()
	id = c.uint32()
	return id, !c.failed && kind == 0
}
