package clients

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// fakeBackend is a Backend with canned responses. If hold is set, it keeps proposals pending until release is called.
type fakeBackend struct {
	mu              sync.Mutex
	hold            bool
	held            []heldCall
	leader          bool
	applied         []string
	result          []byte // the result of every command and query; if nil, the result echoes the request
	commandBytesMax int

	full      bool // Refuses returns ErrBusy
	submitted int
}

type heldCall struct {
	r    wire.ClientRequest
	done *Call
}

func newFakeBackend() *fakeBackend { return &fakeBackend{leader: true, commandBytesMax: 1 << 16} }

func (f *fakeBackend) Restrict(net.Conn) wire.RequestCheck { return nil }

func (f *fakeBackend) IsCatalog(raft.GroupID) bool { return false }

func (f *fakeBackend) Refuses(raft.GroupID, int) error {
	if f.full {
		return wire.ErrBusy
	}
	return nil
}

func (f *fakeBackend) Enqueue(p wire.LocalProposal, done wire.LocalCompletion) wire.LocalTurn {
	done.Complete(p.Command, nil)
	return nil
}

func (f *fakeBackend) Do(r wire.ClientRequest, done *Call) {
	switch r.Method {
	case wire.MethodPropose, wire.MethodSessionOpen, wire.MethodSessionKeep, wire.MethodSessionClose:
		f.submit(r, done)
	case wire.MethodQuery, wire.MethodWait:
		switch {
		case string(r.Body) != "later":
			f.query(r, done)
		case r.Method == wire.MethodQuery:
			done.CompleteAt(8, nil, &wire.NotYetError{Index: 8})
		default:
			done.SetCancel(func(why error) { done.Complete(nil, why) })
		}
	case wire.MethodMembers:
		f.respondIfLeader(wire.ClientMembershipOf(fakeMembers()), done)
	case wire.MethodChangeMembership:
		f.change(*r.Change, done)
	case wire.MethodPlanMembership:
		f.plan(*r.Change, done)
	case wire.MethodTransferLeadership:
		if r.To != 1 {
			done.Complete(nil, fmt.Errorf("%w: server %d is no voter", wire.ErrTransferTarget, r.To))
			return
		}
		done.Complete(nil, nil)
	case wire.MethodUpgradeStatus:
		f.respondIfLeader(wire.UpgradeStatus{Version: 1, VersionMin: 1, VersionMax: 2, CanFinalize: true}, done)
	case wire.MethodUpgrade:
		f.respondIfLeader(wire.UpgradeStatus{Finalized: true, Version: 2, VersionMin: 1, VersionMax: 2}, done)
	case wire.MethodCheck:
		only := wire.ReplicaCheck{Server: 1, Voter: true, Outcome: wire.OutcomeAgrees, Build: 7, Hashed: true, StateHash: 9}
		f.respondIfLeader(wire.CheckResult{Index: 8, Replicas: []wire.ReplicaCheck{only}}, done)
	case wire.MethodReplaceState:
		done.Complete(wire.EncodeClientValue(wire.Replacement{From: 2, Index: 9, KeptIndex: 8}))
	case wire.MethodBackupOpen, wire.MethodBackupOpenPaced, wire.MethodSavedStateOpen:
		done.Complete(wire.EncodeClientValue(wire.ClientBackup{Backup: 5}))
	case wire.MethodBackupRead, wire.MethodFeedSnapshotRead: // the backup is three bytes long
		if r.Backup != 5 {
			done.Complete(nil, fmt.Errorf("%w: backup %d is not open", wire.ErrBackup, r.Backup))
			return
		}
		done.Complete([]byte("oar")[min(r.Offset, 3):], nil)
	case wire.MethodRows:
		done.Complete(wire.EncodeClientValue(wire.ClientRows{Format: wire.RowsOfGo, Tables: []wire.TableSize{{Name: "Orders", Rows: 2, Bytes: 40}}}))
	case wire.MethodSchema:
		done.Complete(wire.EncodeClientValue(wire.ClientSchema{Items: []string{"command int"}}))
	case wire.MethodRevoke:
		done.Complete(wire.EncodeClientValue(wire.RevokeResult{Names: []string{"app"}}))
	case wire.MethodInvite:
		done.Complete([]byte("RRRRRRRRRRRRRRRR"), nil)
	case wire.MethodRollback:
		done.Complete(wire.AppendRollbackResult(nil, 3), nil)
	case wire.MethodFeedRead:
		if r.Feed.From < 8 {
			done.Complete(nil, &feed.GoneError{First: 8})
			return
		}
		item := feed.Item{Kind: feed.KindCommand, Chain: 33}
		item.Index, item.Term, item.Time, item.Command = 8, 2, 100, []byte("set x 3")
		done.Complete(wire.EncodeFeedBatch(&wire.FeedBatch{Next: 10, Chain: 44, Items: []feed.Item{item}}), nil)
	case wire.MethodFeedSnapshot:
		done.Complete(wire.EncodeClientValue(wire.FeedSnapshot{Snapshot: 5, Index: 8, Term: 2, Time: 100, Chain: 33}))
	case wire.MethodLogRead:
		done.Complete(wire.EncodeClientValue(wire.ClientLog{First: 9}))
	case wire.MethodSnapshot:
		done.Complete(wire.EncodeClientValue(wire.ClientSnapshot{Index: 8}))
	default:
		done.Complete(nil, nil)
	}
}

// completeAtIndex8 completes a call like a server whose state machine has applied entry 8.
func completeAtIndex8(done *Call, result []byte, err error) {
	if err == nil || wire.ClassOf(err) == wire.ClassResult {
		done.CompleteAt(8, result, err)
		return
	}
	done.Complete(result, err)
}

func (f *fakeBackend) submit(r wire.ClientRequest, done *Call) {
	f.mu.Lock()
	f.submitted++
	if f.hold {
		f.held = append(f.held, heldCall{r, done})
		f.mu.Unlock()
		return
	}
	result, err := f.execute(r)
	f.mu.Unlock()
	completeAtIndex8(done, result, err)
}

func (f *fakeBackend) execute(r wire.ClientRequest) ([]byte, error) {
	switch {
	case r.Group != 1:
		return nil, fmt.Errorf("%w: %d", wire.ErrNoGroup, r.Group)
	case !f.leader:
		return nil, &wire.NotLeaderError{Leader: 2, Address: "two.example:7400"}
	case r.Method == wire.MethodSessionOpen:
		return wire.AppendSessionID(nil, 77), nil
	case r.Method == wire.MethodSessionClose:
		return nil, nil
	case r.Session != 0 && r.Session != 77:
		return nil, fmt.Errorf("%w: session %d", wire.ErrSessionExpired, r.Session)
	case r.Method == wire.MethodSessionKeep:
		return nil, nil
	}
	f.applied = append(f.applied, string(r.Body))
	if string(r.Body) == "large" {
		return nil, wire.ErrResultTooLarge
	}
	if f.result != nil {
		return f.result, nil
	}
	return []byte("did " + string(r.Body)), nil
}

// release executes and completes the n oldest held calls.
func (f *fakeBackend) release(n int) {
	f.mu.Lock()
	held := f.held[:n]
	f.held = f.held[n:]
	f.mu.Unlock()
	for _, h := range held {
		result, err := f.execute(h.r)
		completeAtIndex8(h.done, result, err)
	}
}

func (f *fakeBackend) heldCount() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.held)
}

func (f *fakeBackend) query(r wire.ClientRequest, done *Call) {
	stale := r.Consistency.Level == raft.Stale
	switch {
	case !r.Any && !f.leader && !stale:
		done.Complete(nil, &wire.NotLeaderError{Leader: 2, Address: "two.example:7400"})
	case r.Consistency.MinIndex > 8:
		done.Complete(nil, fmt.Errorf("%w: the answer must include entry %d, and this server has executed 8", wire.ErrBehind, r.Consistency.MinIndex))
	case f.result != nil:
		completeAtIndex8(done, f.result, nil)
	case stale:
		completeAtIndex8(done, append([]byte("local "), r.Body...), nil)
	default:
		completeAtIndex8(done, append([]byte("read "), r.Body...), nil)
	}
}

func (f *fakeBackend) Hint(err error) error { return err }

func (f *fakeBackend) Hello() wire.ClientHello {
	return wire.ClientHello{Cluster: bytes.Repeat([]byte{0xc1}, 16), Server: 1, CommandBytesMax: f.commandBytesMax}
}

func (f *fakeBackend) Limits(raft.GroupID) raft.GroupLimits {
	return raft.GroupLimits{SessionExpiryNanos: int64(time.Hour), SessionResultsMax: 256}
}

func (f *fakeBackend) Status(group raft.GroupID) (wire.ClientStatus, error) {
	if group > 1 {
		return wire.ClientStatus{}, fmt.Errorf("%w: %d", wire.ErrNoGroup, group)
	}
	return wire.ClientStatus{Server: 1, Cluster: bytes.Repeat([]byte{0xc1}, 16), Store: bytes.Repeat([]byte{0x51}, 16), Groups: []wire.ClientGroup{{
		Group: 1, Role: "leader", Term: 3, Leader: 1, LeaderAddress: "one.example:7400", First: 1, Next: 9, Commit: 8, Applied: 8,
		Born: true, Missing: []uint64{}, Membership: wire.ClientMembershipOf(fakeMembers()), Progress: []wire.ClientProgress{},
	}}}, nil
}

func (f *fakeBackend) StatusPage(raft.GroupID) wire.ClientStatus {
	return wire.ClientStatus{Server: 1, Cluster: bytes.Repeat([]byte{0xc1}, 16), Store: bytes.Repeat([]byte{0x51}, 16), Groups: []wire.ClientGroup{}}
}

func fakeMembers() raft.MembershipAt {
	return raft.MembershipAt{Index: 3, Membership: raft.Membership{Voters: []raft.Member{
		{ID: 1, Store: raft.StoreID(bytes.Repeat([]byte{0x51}, 16)), Address: "one.example:7400"},
	}}}
}

func (f *fakeBackend) respondIfLeader(value any, done *Call) {
	if !f.leader {
		done.Complete(nil, &wire.NotLeaderError{Leader: 2, Address: "two.example:7400"})
		return
	}
	done.Complete(wire.EncodeClientValue(value))
}

func (f *fakeBackend) membershipAfter(c raft.MembershipChange) (raft.MembershipAt, error) {
	m, err := fakeMembers().Membership.After(c.Changes)
	if err != nil {
		return raft.MembershipAt{}, fmt.Errorf("%w: %w", wire.ErrChangeImpossible, err)
	}
	return raft.MembershipAt{Index: 12, Membership: m}, nil
}

func (f *fakeBackend) change(c raft.MembershipChange, done *Call) {
	at, err := f.membershipAfter(c)
	if err != nil {
		done.Complete(nil, err)
		return
	}
	f.respondIfLeader(wire.ClientMembershipOf(at), done)
}

func (f *fakeBackend) plan(c raft.MembershipChange, done *Call) {
	at, err := f.membershipAfter(c)
	plan := raft.MembershipPlan{From: fakeMembers(), Committed: true}
	if err == nil {
		plan.Stages = []raft.Membership{at.Membership}
	}
	f.respondIfLeader(wire.ClientPlanOf(plan, err), done)
}

// testClient is the client's end of a connection to a Service.
type testClient struct {
	t      *testing.T
	conn   net.Conn
	r      *wire.ClientReader
	served chan struct{} // closed when ServeConn has returned
}

func connectClient(t *testing.T, c *Service) *testClient {
	ours, theirs := net.Pipe()
	v := &testClient{t: t, conn: ours, r: wire.NewClientReader(ours, 64<<20, true), served: make(chan struct{})}
	go func() {
		defer close(v.served)
		c.ServeConn(theirs)
	}()
	t.Cleanup(func() {
		_ = ours.Close()
		<-v.served
	})
	return v
}

// send writes requests. It needs no goroutine of its own, because the Service keeps reading while it writes.
func (v *testClient) send(requests ...wire.ClientRequest) {
	var raw []byte
	for i := range requests {
		raw = wire.AppendClientRequest(raw, &requests[i])
	}
	_, err := v.conn.Write(raw)
	require.NoError(v.t, err)
}

// receive reads one response.
func (v *testClient) receive() wire.ClientResponse {
	raw, err := v.receiveRaw()
	require.NoError(v.t, err)
	response, err := wire.ParseClientResponse(raw)
	require.NoError(v.t, err)
	return response
}

func (v *testClient) receiveRaw() ([]byte, error) {
	for {
		raw, err := v.r.Buffered()
		if raw != nil || err != nil {
			return v.r.Keep(raw), err
		}
		if err := v.r.Fill(); err != nil {
			return nil, err
		}
	}
}

func (v *testClient) roundTrip(r wire.ClientRequest) wire.ClientResponse {
	v.send(r)
	response := v.receive()
	require.Equal(v.t, r.ID, response.ID)
	return response
}

// awaitClose reads until the Service closes the connection.
func (v *testClient) awaitClose() {
	_, err := io.Copy(io.Discard, v.conn)
	require.NoError(v.t, err)
	<-v.served
}

func proposeRequest(id uint32, command string) wire.ClientRequest {
	return wire.ClientRequest{ID: id, Method: wire.MethodPropose, Group: 1, Body: []byte(command)}
}
