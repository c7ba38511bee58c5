package server_test

import (
	"io"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// slowIO is a ledger with a large snapshot that it transfers slowly. It returns the first error of its reader or writer.
type slowIO struct {
	ledger
	control *slowIOControl
}

// slowIOControl makes one call of a slowIO slow, and reports when that call begins.
type slowIOControl struct {
	method atomic.Value // "write", "restore", "apply" or "query"
	skip   atomic.Int32 // the number of calls of that method that stay fast
	began  chan struct{}
}

const slowIOPieces, slowIOPieceBytes = 30, 64 << 10

// delay returns how long a call pauses for each unit of its work.
func (c *slowIOControl) delay(method string) time.Duration {
	if c.method.Load() != method || c.skip.Add(-1) >= 0 {
		return 0
	}
	select {
	case c.began <- struct{}{}:
	default:
	}
	return time.Second
}

func (m *slowIO) Apply(e statemachine.Entry) []byte {
	time.Sleep(m.control.delay("apply"))
	return m.ledger.Apply(e)
}

func (m *slowIO) Query(q []byte) ([]byte, error) {
	time.Sleep(m.control.delay("query"))
	return m.ledger.Query(q)
}

func (m *slowIO) Snapshot() (statemachine.Snapshot, error) {
	state, err := m.ledger.Snapshot()
	return slowIOImage{state, m.control}, err
}

func (m *slowIO) Restore(r io.Reader) error {
	delay := m.control.delay("restore")
	for range slowIOPieces {
		if _, err := io.CopyN(io.Discard, r, slowIOPieceBytes); err != nil {
			return err
		}
		time.Sleep(delay)
	}
	return m.ledger.Restore(r)
}

type slowIOImage struct {
	statemachine.Snapshot
	control *slowIOControl
}

func (i slowIOImage) WriteTo(w io.Writer) (int64, error) {
	delay := i.control.delay("write")
	for range slowIOPieces {
		if _, err := w.Write(make([]byte, slowIOPieceBytes)); err != nil {
			return 0, err
		}
		time.Sleep(delay)
	}
	return i.Snapshot.WriteTo(w)
}

// slowSnapshotReads is a snapshot store whose readers are slow if the control selects the method "read".
type slowSnapshotReads struct {
	persistentlog.Snapshots
	control *slowIOControl
}

func (s slowSnapshotReads) Open(meta raft.SnapshotMeta, offset int64) (io.ReadCloser, error) {
	file, err := s.Snapshots.Open(meta, offset)
	return slowFile{file, s.control.delay("read")}, err
}

type slowFile struct {
	io.ReadCloser
	delay time.Duration
}

func (f slowFile) Read(p []byte) (int, error) {
	time.Sleep(f.delay)
	return f.ReadCloser.Read(p)
}

// Each job would take 30 s or more, and Close fails with ErrStuck after 10 s.
func TestCloseCancelsLongJobsAndTheServerStartsAgain(t *testing.T) {
	snapshot := func(m *member, _ []byte) { m.server.SubmitSnapshot(group, make(resultChannel, 1)) }
	restart := func(m *member, _ []byte) { m.stop(); m.start() }
	rollBack := func(m *member, taken []byte) {
		info, state := openBackupState(m.cluster.t, taken)
		operator, ended := m.cluster.newClient(), make(chan struct{})
		m.cluster.t.Cleanup(func() { <-ended })
		go func() {
			defer close(ended)
			_, _ = operator.Rollback(m.cluster.t.Context(), info, state, client.RollbackOptions{})
		}()
	}
	for _, job := range []struct {
		name, method string
		skip         int32
		begin        func(m *member, taken []byte)
		rolledBack   bool
	}{
		{name: "writing a snapshot", method: "write", begin: snapshot},
		{name: "verifying a snapshot for compaction", method: "read", begin: snapshot},
		{name: "beginning a backup", method: "write", begin: func(m *member, _ []byte) {
			m.server.SubmitBackup(group, false, make(resultChannel, 1))
		}},
		{name: "verifying a snapshot at the start", method: "read", begin: restart},
		{name: "restoring at the start", method: "restore", begin: restart},
		{name: "replaying the log", method: "apply", begin: restart},
		{name: "answering queries", method: "query", begin: func(m *member, _ []byte) {
			for range 100 {
				m.server.SubmitQuery(group, nil, make(resultChannel, 1))
			}
		}},
		{name: "trial restore of a rollback", method: "restore", begin: rollBack},
		{name: "return from a trial restore", method: "restore", skip: 1, begin: rollBack},
		{name: "final restore of a rollback", method: "restore", skip: 2, begin: rollBack, rolledBack: true},
	} {
		t.Run(job.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				control := &slowIOControl{began: make(chan struct{}, 1)}
				c := newCluster(t, 1, func(c *cluster) {
					c.machine = func(*member) statemachine.StateMachine { return &slowIO{control: control} }
					c.options = func(o *server.Options) { o.Snapshots = slowSnapshotReads{o.Snapshots, control} }
				}).start()
				m := c.members[0]
				c.propose("in the backup")
				taken, want := m.takeBackup(false), c.awaitSameState()
				for range 30 {
					c.propose("after the backup")
				}
				if !job.rolledBack {
					want = c.awaitSameState()
				}
				synctest.Wait()
				control.skip.Store(job.skip)
				control.method.Store(job.method)
				job.begin(m, taken)
				<-control.began

				closed, events := m.server, m.server.Events(1000)
				m.stop()
				require.ErrorIs(t, closed.Err(), server.ErrClosed, "a cancelled job is not a failure")
				for e := range events.Events() {
					require.NotEqual(t, server.EventProblem, e.Kind, "%v", e.Err)
				}
				files, err := filepath.Glob(filepath.Join(m.dir, "*", "*"))
				require.NoError(t, err)
				control.method.Store("")
				m.start()
				complete, err := m.files.List(group)
				require.NoError(t, err)
				require.Len(t, files, len(complete), "a cancelled job must leave no partial file")
				c.leader()
				require.Equal(t, want, c.awaitSameState())
				require.Empty(t, m.server.Status().Troubles)
			})
		})
	}
}
