package hashicorp_test

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/hashicorp"
	oarlockraft "github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestEveryNodeGetsTheResponseOfItsOwnFSM(t *testing.T) {
	t.Parallel()
	for _, batching := range []bool{false, true} {
		t.Run(fmt.Sprint("batching=", batching), func(t *testing.T) {
			t.Parallel()
			ctx, began := testContext(t), time.Now()
			members := startMembers(ctx, t, batching, create)
			const writers, writes = 6, 15
			var running sync.WaitGroup
			for w := range writers {
				running.Go(func() {
					m, reader, key, previous := members[w%3], members[(w+1)%3], fmt.Sprint("key", w), ""
					for i := range writes {
						if w == 0 && i == writes/2 {
							assert.NoError(t, m.TransferLeadership(ctx, 0))
						}
						value := fmt.Sprint(i)
						result, err := m.machine.ApplyLog(ctx, m.Node, raft.Log{Data: []byte(key + "=" + value), Extensions: []byte(key)})
						if !assert.NoError(t, err) {
							return
						}
						got := result.Response.(*receipt)
						assert.Same(t, m.journal, got.from)
						assert.Equal(t, []any{previous, result.Index, key}, []any{got.previous, got.log.Index, string(got.log.Extensions)})
						assert.NoError(t, reader.machine.Read(ctx, reader.Node, func() { previous = reader.journal.current().Values[key] }))
						assert.Equal(t, value, previous)
					}
				})
			}
			running.Wait()
			require.Len(t, members[0].read(ctx, t).Commands, writers*writes)
			for _, m := range members {
				for i, command := range m.read(ctx, t).Commands {
					log := m.journal.logs[i]
					require.Equal(t, command, string(log.Data), "the FSM owns the data")
					require.Equal(t, members[0].journal.logs[i], log)
					require.NotZero(t, log.Term)
					require.WithinDuration(t, began, log.AppendedAt, time.Hour)
				}
			}
			for status := range members[2].Watch(ctx) {
				if name := status.Profiles[status.Leader].Name; name != "" {
					require.Equal(t, status.Leader, hashicorp.ID(raft.ServerID(name)))
					return
				}
			}
			t.Fatal("the leader's name is unknown")
		})
	}
}

func TestFeedGivesTheLogsThatTheFSMHasReceived(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	m := startMember(t, "1", false, create)
	result, err := m.machine.ApplyLog(ctx, m.Node, raft.Log{Data: []byte("a=1"), Extensions: []byte("x")})
	require.NoError(t, err)
	var log *raft.Log
	for item, err := range m.Feed(ctx, result.Index, feed.Options{}) {
		require.NoError(t, err)
		if item.Kind == feed.KindCommand {
			log, err = hashicorp.Decode(item.Entry)
			require.NoError(t, err)
			break
		}
	}
	require.Equal(t, result.Response.(*receipt).log, log)
}

func TestOnlyEncodedCommandsReachTheFSM(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	m := startMember(t, "1", false, create)
	_, err := m.Propose(ctx, []byte("the journal would panic at this"))
	require.ErrorIs(t, err, oarlock.ErrRejected)
	_, err = m.Client().Propose(ctx, hashicorp.Encode(raft.Log{Data: []byte("a=1")}))
	require.NoError(t, err)
	require.Equal(t, []string{"a=1"}, m.read(ctx, t).Commands)

	_, err = m.Query(ctx, []byte("sixteen bytes..."))
	require.ErrorContains(t, err, "has no queries")
	require.Error(t, m.machine.Read(ctx, m.Node, func() { panic("in a read") }))
	other := hashicorp.NewMachine("journal", newJournal())
	require.Error(t, other.Read(ctx, m.Node, func() { t.Error("the read ran") }))
	result, err := other.Apply(ctx, m.Node, []byte("a=2"))
	require.ErrorIs(t, err, hashicorp.ErrNoResponse)
	require.False(t, oarlock.NotApplied(err))
	require.Equal(t, m.read(ctx, t).Index, result.Index)
}

// deafListener breaks its connections while deaf is set.
type deafListener struct {
	net.Listener
	deaf atomic.Bool
}

func (l *deafListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return deafConn{conn, l}, nil
}

type deafConn struct {
	net.Conn
	listener *deafListener
}

func (c deafConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.listener.deaf.Load() {
		return 0, io.ErrClosedPipe
	}
	return n, err
}

func TestCommandThatArrivesInASnapshotHasNoResponse(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	leader := startMember(t, "1", false, create)
	join := func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Join(ctx, o, leader.address) }
	second, port := startMember(t, "2", false, join), new(deafListener)
	cut := startMember(t, "3", false, func(o oarlock.Options) (*oarlock.Node, error) {
		port.Listener, o.Listener = o.Listener, port
		return join(o)
	})
	port.deaf.Store(true)
	failed := make(chan error, 1)
	go func() {
		_, err := cut.machine.Apply(ctx, cut.Node, []byte("a=1"))
		failed <- err
	}()
	require.Eventually(t, func() bool { return leader.journal.current().Index != 0 }, time.Minute, time.Millisecond)
	index := leader.journal.current().Index
	for _, m := range []*member{leader, second} {
		for status, _ := m.Server().GroupStatus(oarlockraft.DefaultGroup); uint64(status.First) <= index; {
			_, err := m.machine.Apply(ctx, m.Node, append([]byte("filler="), bytes.Repeat([]byte("x"), 16<<10)...))
			require.NoError(t, errors.Join(err, m.Server().TakeSnapshot(ctx, oarlockraft.DefaultGroup)))
			status, _ = m.Server().GroupStatus(oarlockraft.DefaultGroup)
		}
	}
	port.deaf.Store(false)
	err := <-failed
	require.ErrorIs(t, err, hashicorp.ErrNoResponse)
	require.False(t, oarlock.NotApplied(err))
	require.Equal(t, "1", cut.read(ctx, t).Values["a"])
}

func TestLeaderThatIsCutOffDoesNotForwardItsOwnWrite(t *testing.T) {
	t.Parallel()
	ctx, port := testContext(t), new(deafListener)
	members := startMembers(ctx, t, false, func(o oarlock.Options) (*oarlock.Node, error) {
		port.Listener, o.Listener = o.Listener, port
		return create(o)
	})
	old := members[0]
	require.Eventually(t, func() bool { // A busy machine may cause elections.
		result, err := old.machine.ApplyLogAsLeader(ctx, old.Node, raft.Log{Data: []byte("a=1"), Extensions: []byte("x")})
		if err != nil {
			t.Log(err, old.TransferLeadership(ctx, old.Status().ID))
			return false
		}
		return string(result.Response.(*receipt).log.Extensions) == "x"
	}, time.Minute, time.Millisecond)

	port.deaf.Store(true) // Its entries still reach the others, but their responses are lost.
	_, lost := old.machine.ApplyAsLeader(ctx, old.Node, []byte("b=1"))
	require.Error(t, lost)
	_, err := old.machine.ApplyAsLeader(ctx, old.Node, []byte("c=1"))
	require.ErrorIs(t, err, oarlock.ErrNotLeader)
	port.deaf.Store(false)
	values := old.read(ctx, t).Values
	require.NotContains(t, values, "c")
	require.False(t, values["b"] != "" && oarlock.NotApplied(lost), "%v", lost)
}

// lenientJournal ignores invalid commands, and keeps its state if a snapshot is damaged.
type lenientJournal struct{ *journal }

func (j lenientJournal) Apply(log *raft.Log) any {
	if !bytes.Contains(log.Data, []byte("=")) || !utf8.Valid(log.Data) {
		return nil
	}
	return j.journal.Apply(log)
}

func (j lenientJournal) Restore(from io.ReadCloser) error {
	data, err := io.ReadAll(from)
	if err != nil || !bytes.HasSuffix(data, []byte("\n")) {
		return errors.Join(io.ErrUnexpectedEOF, err)
	}
	if err := json.Unmarshal(data, new(journalState)); err != nil {
		return err
	}
	return j.journal.Restore(io.NopCloser(bytes.NewReader(data)))
}

// mergingJournal keeps its keys in Restore.
type mergingJournal struct{ lenientJournal }

func (j mergingJournal) Restore(from io.ReadCloser) error {
	old := j.current().Values
	err := j.lenientJournal.Restore(from)
	j.mu.Lock()
	defer j.mu.Unlock()
	maps.Copy(old, j.state.Values)
	j.state.Values = old
	return err
}

func TestSuiteOfStateMachinesChecksAnFSM(t *testing.T) {
	check := func(newFSM func() raft.FSM) error {
		report, err := smtest.Check(func() oarlock.StateMachine { return hashicorp.NewMachine("journal", newFSM()).StateMachine() }, smtest.Options{
			Command: func(r *rand.Rand) []byte {
				return hashicorp.Encode(raft.Log{Data: fmt.Append(nil, r.IntN(1000), "=1")})
			},
			SnapshotsUnchecked: true, Commands: 50,
		})
		require.NoError(t, err)
		return report.Err()
	}
	require.NoError(t, check(func() raft.FSM { return lenientJournal{newJournal()} }))
	require.Error(t, check(func() raft.FSM { return mergingJournal{lenientJournal{newJournal()}} }))
}

// snapshotFSM is a journal with a snapshot of the test's choice.
type snapshotFSM struct {
	*journal
	snapshot raft.FSMSnapshot
}

func (f snapshotFSM) Snapshot() (raft.FSMSnapshot, error) { return f.snapshot, nil }

func TestIncompleteSnapshotIsAnErrorWhateverPersistReturns(t *testing.T) {
	write := func(s raft.SnapshotSink) { _, _ = s.Write([]byte("state")) }
	_, full := io.Pipe()
	require.NoError(t, full.Close())
	for name, c := range map[string]struct {
		persist func(raft.SnapshotSink) error
		to      io.Writer
		fails   bool
	}{
		"closes":               {persist: func(s raft.SnapshotSink) error { write(s); return s.Close() }},
		"does not close":       {persist: func(s raft.SnapshotSink) error { write(s); return nil }},
		"cancels after Close":  {persist: func(s raft.SnapshotSink) error { write(s); return errors.Join(s.Close(), s.Cancel()) }},
		"cancels":              {persist: func(s raft.SnapshotSink) error { write(s); return s.Cancel() }, fails: true},
		"fails":                {persist: func(raft.SnapshotSink) error { return os.ErrInvalid }, fails: true},
		"writes after Close":   {persist: func(s raft.SnapshotSink) error { defer write(s); return s.Close() }, fails: true},
		"ignores a full disk ": {persist: func(s raft.SnapshotSink) error { write(s); return nil }, to: full, fails: true},
	} {
		p, out := &persister{persist: c.persist}, new(bytes.Buffer)
		snapshot, err := hashicorp.NewMachine("", snapshotFSM{snapshot: p}).StateMachine().Snapshot()
		require.NoError(t, err)
		if c.to == nil {
			c.to = out
		}
		_, err = snapshot.WriteTo(c.to)
		require.Equal(t, c.fails, err != nil, name)
		require.True(t, c.fails || out.String() == "state", name)
		require.NoError(t, snapshot.Close())
		require.Equal(t, 1, p.released, name)
	}
	_, err := oarlock.BackupMachine(context.Background(), t.TempDir()+"/b", hashicorp.NewMachine("", snapshotFSM{}).StateMachine(),
		oarlock.MachineBackupOptions{})
	require.ErrorContains(t, err, "returned nil")
}

type forgetfulBatches struct{ *journal }

func (forgetfulBatches) ApplyBatch([]*raft.Log) []any { return nil }

func TestWrongNumberOfResponsesStopsTheReplica(t *testing.T) {
	defer func() { require.ErrorContains(t, recover().(*statemachine.Broken), "0 responses for 1 logs") }()
	hashicorp.NewMachine("", forgetfulBatches{}).StateMachine().Apply(oarlock.Entry{Command: hashicorp.Encode(raft.Log{})})
}

func TestStoredFormatsDoNotChange(t *testing.T) {
	log := raft.Log{Index: 7, Term: 2, Data: []byte("data"), Extensions: []byte("x"), AppendedAt: time.Unix(0, 258).UTC()}
	command := hashicorp.Encode(log)
	require.Equal(t, "c1686301"+"00000000000000000000000000000000"+"0000000000000102"+"00000001"+"78"+"64617461", hex.EncodeToString(command))
	decoded, err := hashicorp.Decode(oarlock.Entry{Index: 7, Term: 2, Command: command})
	require.NoError(t, err)
	require.Equal(t, &log, decoded)
	for n := range len(command) - len(log.Data) {
		_, err := hashicorp.Decode(oarlock.Entry{Command: command[:n]})
		require.Error(t, err)
	}
	for id, want := range map[raft.ServerID]oarlock.ServerID{"7": 7, "4294967295": 1<<32 - 1, "": 0x1e3b0c44298fc, "abc": 0x1ba7816bf8f01} {
		require.Equal(t, want, hashicorp.ID(id), id)
	}
	for _, id := range []raft.ServerID{"0", "07", "+7", "4294967296"} {
		require.Greater(t, hashicorp.ID(id), oarlock.ServerID(1<<32), id)
	}
}
