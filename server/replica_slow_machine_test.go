package server_test

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// A follower with a blocked state machine keeps replicating the log, and the other servers continue. The follower later
// reads the entries from its log, instead of keeping them in memory.
func TestFollowerWithASlowMachineRespectsItsMemoryLimits(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withSmallLimits).start()
		leader := c.leader()
		slow := c.others(leader)[0]
		l := ledgerOf(slow.machine)
		hold := make(chan struct{})
		for _, m := range c.members {
			other := ledgerOf(m.machine)
			other.hold, other.holding = make(chan struct{}), make(chan struct{}, 1)
			if m != slow {
				close(other.hold)
			}
		}
		l.hold = hold
		c.propose("hold")
		<-l.holding
		commands := 0
		for commands < 400 {
			busy, rest := submitMany(leader.server, 20)
			require.Less(t, busy, 20, "completed commands must free space in the queue")
			for range 20 - busy {
				require.NoError(t, <-rest)
			}
			commands += 20 - busy
			st := slow.server.Status()
			require.LessOrEqual(t, st.Unapplied.Bytes, int64(60_000))
			require.LessOrEqual(t, st.TailBytes, int64(30_000))
			require.LessOrEqual(t, st.Inbox.BytesPeak, int64(50_000))
		}
		synctest.Wait() // The commits needed only the other follower.
		require.Empty(t, l.commands())
		require.Greater(t, slow.status().Commit, raft.Index(200), "it follows all the same")
		require.Same(t, leader, c.leader())
		close(hold)
		c.awaitSameState()
		require.Len(t, l.commands(), commands+1)
		synctest.Wait() // the next turn releases the bytes of the executed entries
		require.Zero(t, slow.server.Status().Unapplied.Bytes)
	})
}

// pausingImage is a snapshot whose WriteTo pauses halfway until its gate is closed.
type pausingImage struct {
	ledgerImage
	writing chan struct{}
	gate    chan struct{}
}

func (i pausingImage) WriteTo(w io.Writer) (int64, error) {
	half := len(i.data) / 2
	n, err := w.Write(i.data[:half])
	if err != nil {
		return int64(n), err
	}
	i.writing <- struct{}{}
	<-i.gate
	more, err := w.Write(i.data[half:])
	return int64(n + more), err
}

// pausingLedger is a ledger that pauses while it writes or restores a snapshot.
type pausingLedger struct {
	ledger
	writing, gate     chan struct{}
	restoring, resume chan struct{} // Restore does not pause if resume is nil
}

func (l *pausingLedger) Snapshot() (statemachine.Snapshot, error) {
	image, err := l.ledger.Snapshot()
	if err != nil {
		return nil, err
	}
	return pausingImage{image.(ledgerImage), l.writing, l.gate}, nil
}

func (l *pausingLedger) Restore(r io.Reader) error {
	if l.resume != nil {
		l.restoring <- struct{}{}
		<-l.resume
	}
	return l.ledger.Restore(r)
}

func newPausingLedger(*member) statemachine.StateMachine {
	gate := make(chan struct{})
	return &pausingLedger{writing: make(chan struct{}, 1), gate: gate, restoring: make(chan struct{}, 1)}
}

// If a server closes during a snapshot, it waits for WriteTo to return and completes the TakeSnapshot call. It leaves
// no partial file that could be mistaken for a snapshot (hashicorp/raft#268).
func TestCloseDuringASnapshotLeavesNoPartialFile(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) { c.machine = newPausingLedger }).start()
		m := c.members[0]
		for k := range 20 {
			c.propose(fmt.Sprintf("%d", k))
		}
		l := m.machine.(*pausingLedger)
		asked := make(chan error, 1)
		s := m.server
		go func() { asked <- s.TakeSnapshot(t.Context(), group) }()
		<-l.writing
		closed := make(chan error, 1)
		go func() { closed <- s.Close() }()
		time.Sleep(time.Second)
		close(l.gate)
		require.NoError(t, <-closed)
		if err := <-asked; err != nil {
			require.ErrorIs(t, err, server.ErrClosed)
		}
		m.server = nil
		require.NoError(t, m.files.Close())
		m.log = reopenLog(t, m.log)
		c.machine = func(*member) statemachine.StateMachine { return new(ledger) }
		m.start()
		c.leader()
		require.Len(t, ledgerOf(m.machine).commands(), 20)
		metas, err := m.files.List(group)
		require.NoError(t, err)
		for _, meta := range metas {
			file, err := m.files.Open(meta, 0)
			require.NoError(t, err)
			_, err = io.Copy(io.Discard, file)
			require.NoError(t, err, "what is listed is whole")
			require.NoError(t, file.Close())
		}
	})
}

// Close must also return during the restore that runs in the background when a server starts.
func TestCloseDuringARestoreReturns(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		m := c.members[0]
		for k := range 20 {
			c.propose(fmt.Sprintf("%d", k))
		}
		require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
		m.stop()
		c.machine = func(m *member) statemachine.StateMachine {
			l := newPausingLedger(m).(*pausingLedger)
			l.resume = make(chan struct{})
			return l
		}
		m.start()
		l := m.machine.(*pausingLedger)
		<-l.restoring
		closed := make(chan error, 1)
		s := m.server
		go func() { closed <- s.Close() }()
		asked := make(chan error, 1)
		go func() {
			_, err := s.Query(t.Context(), group, nil)
			asked <- err
		}()
		time.Sleep(time.Second)
		close(l.resume)
		require.NoError(t, <-closed)
		err := <-asked
		if !errors.Is(err, server.ErrClosed) && !errors.Is(err, server.ErrNotLeader) && !errors.Is(err, server.ErrNoLeader) {
			t.Errorf("a read while the server was closed: %v", err)
		}
		m.server = nil
		require.NoError(t, m.files.Close())
		m.log = reopenLog(t, m.log)
	})
}

// A slow state machine needs its own event, because from outside it looks like a slow cluster.
func TestSlowApplyEmitsEvents(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		s := c.leader().server
		events := s.Events(256)
		defer events.Close()
		l := ledgerOf(c.members[0].machine)
		l.hold, l.holding = make(chan struct{}), make(chan struct{}, 1)
		held := make(chan error, 1)
		s.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("hold")}, completion(func(_ []byte, err error) { held <- err }))
		<-l.holding
		time.Sleep(3 * time.Second)
		close(l.hold)
		require.NoError(t, <-held)
		time.Sleep(time.Second)
		var slow []server.Event
		for len(events.Events()) > 0 {
			if e := <-events.Events(); e.Kind == server.EventSlowApply {
				slow = append(slow, e)
			}
		}
		require.Greater(t, len(slow), 2, "the hang is reported while it lasts")
		last := len(slow) - 1
		for k, e := range slow {
			require.Equal(t, group, e.Group)
			require.Equal(t, slow[last].Index, e.Index)
			require.Equal(t, k == last, e.Err == nil, "only the reports during the hang have an error")
		}
		require.GreaterOrEqual(t, slow[last].Elapsed, 3*time.Second)
	})
}
