package tcp_test

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/memnet"
	"github.com/oarlock/oarlock/transport/tcp"
)

const recordedName = "two.example:1"

// copyScene is server 1, which has recorded a host name for server 2. Its configuration also lists machine 3.
type copyScene struct {
	problemRecorder
	t       *testing.T
	network *virtualNetwork
	server  *tcp.Transport
	named   atomic.Uint64 // named is the machine that recordedName stands for.
	hangs   atomic.Bool   // hangs is true if nothing answers at recordedName.
	lastRun raft.RunID
}

// process is a run of server 2.
type process struct {
	*tcp.Transport
	received *recorder
}

func (*copyScene) RecordedAddress(raft.ServerID, raft.StoreID) string { return recordedName }

func inCopyScene(t *testing.T, test func(*testing.T, *copyScene)) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		s := &copyScene{t: t, network: n}
		s.named.Store(2)
		s.startServer()
		defer func() { require.NoError(t, s.server.Close()) }()
		test(t, s)
	})
}

func (s *copyScene) startServer() {
	o := tcp.Options{Local: localOf(1), Listener: s.network.listen(s.t, 1)}
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if address == recordedName && s.hangs.Load() {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		if address == recordedName {
			time.Sleep(10 * time.Millisecond) // Any other address answers first.
			return s.network.Dial(ctx, raft.ServerID(s.named.Load()))
		}
		return s.network.DialAddress(ctx, address)
	}
	var err error
	s.server, err = tcp.New(o)
	require.NoError(s.t, err)
	require.NoError(s.t, s.server.Start(s))
	store := localOf(2).Store
	s.server.SetPeers([]raft.Member{{ID: 2, Store: store, Address: memnet.Address(3)}, {ID: 2, Store: store, Address: recordedName}})
}

// boot starts server 2 on a machine, and lets time pass. address is the one that it advertises.
func (s *copyScene) boot(machine raft.ServerID, address string, pass time.Duration) process {
	s.lastRun++
	transport, received := s.network.start(s.t, machine, func(o *tcp.Options) {
		o.Local = localOf(2)
		o.Local.Run, o.Local.Address = s.lastRun, address
		o.Local.ClientAddress = fmt.Sprint("clients:", machine)
	})
	transport.SetPeers([]raft.Member{virtualMember(1)})
	time.Sleep(pass)
	return process{transport, received}
}

// requireContact checks that messages pass in both directions, or in neither.
func (s *copyScene) requireContact(p process, want bool) {
	s.t.Helper()
	in, out := s.count(), p.received.count()
	p.Send([]raft.Message{heartbeat(2, 1)})
	s.server.Send([]raft.Message{heartbeat(1, 2)})
	time.Sleep(time.Second)
	require.Equal(s.t, want, s.count() > in, "from server 2")
	require.Equal(s.t, want, p.received.count() > out, "to server 2")
}

func (s *copyScene) stop(p process) {
	require.NoError(s.t, p.Close())
	time.Sleep(8 * time.Second)
}

func (s *copyScene) problem() string { return s.server.Status().Peers[0].Trouble }

func TestCopyIsRefusedAlsoWhileItsOriginalRestarts(t *testing.T) {
	// The copy is at a configured address, is at an unknown one, or claims the original's.
	for machine, address := range map[raft.ServerID]string{3: memnet.Address(3), 4: memnet.Address(4), 5: recordedName} {
		inCopyScene(t, func(t *testing.T, s *copyScene) {
			original := s.boot(2, recordedName, 2*time.Second)
			copied := s.boot(machine, address, 8*time.Second)
			check := func() {
				s.requireContact(original, true)
				s.requireContact(copied, false)
				require.Contains(t, s.problem(), fmt.Sprintf("a copy of server 2 (address %q", address))
				require.Contains(t, copied.Status().Peers[0].Error, "stop the copy")
				require.Equal(t, "clients:2", s.server.ClientAddress(2))
			}
			check()
			s.stop(original)
			s.requireContact(copied, false)
			original = s.boot(2, recordedName, 2*time.Second)
			check()

			require.NoError(t, s.server.Close())
			s.startServer()
			time.Sleep(10 * time.Second)
			check()

			s.stop(copied)
			require.Empty(t, s.problem())
			s.stop(original)
			s.requireContact(s.boot(machine, memnet.Address(machine), 2*time.Second), true)
		})
	}
}

// sendUntil sends a heartbeat of the process every millisecond, until done returns true.
func (p process) sendUntil(done func() bool) {
	for !done() {
		p.Send([]raft.Message{heartbeat(2, 1)})
		time.Sleep(time.Millisecond)
	}
}

func TestNoMessageOfACopyPassesBeforeItIsRefused(t *testing.T) {
	inCopyScene(t, func(t *testing.T, s *copyScene) {
		s.boot(2, recordedName, 2*time.Second)
		copied := s.boot(4, memnet.Address(4), 0)
		copied.sendUntil(func() bool { return s.problem() != "" })
		require.Zero(t, s.count())
	})
}

func TestMovedServerWaitsOnlyForTheConnectionsOfItsLastRun(t *testing.T) {
	inCopyScene(t, func(t *testing.T, s *copyScene) {
		ended := s.boot(9, recordedName, time.Second)
		s.hangs.Store(true)
		moved := s.boot(4, memnet.Address(4), 0)
		until := time.Now().Add(100 * time.Millisecond)
		moved.sendUntil(func() bool { return time.Now().After(until) })
		require.Zero(t, s.count())
		require.NoError(t, ended.Close())
		time.Sleep(100 * time.Millisecond)
		require.NotZero(t, s.count(), "the held messages have not arrived")
	})
}

func TestLateBytesOfAnEndedRunAreNotACopy(t *testing.T) {
	for _, machine := range []raft.ServerID{2, 4} { // The server restarts, or moves.
		inCopyScene(t, func(t *testing.T, s *copyScene) {
			// The ended run only sends. It listens where no server dials.
			ended := s.boot(9, recordedName, time.Second)
			next := s.boot(machine, memnet.Address(machine), 4*time.Second)
			s.stop(ended)
			s.requireContact(next, true)
			require.Empty(t, s.takeProblems())
		})
	}
}

func TestTwoRunsAreOnlyReportedIfTheRecordedAddressDoesNotDecide(t *testing.T) {
	for _, named := range []uint64{4, 9} { // The name now stands for the copy, or for no running machine.
		inCopyScene(t, func(t *testing.T, s *copyScene) {
			original := s.boot(2, recordedName, 2*time.Second)
			s.named.Store(named)
			copied := s.boot(4, recordedName, 15*time.Second)
			s.requireContact(original, true)
			require.Contains(t, s.problem(), "server 2 runs twice")
			s.stop(copied)
			require.Empty(t, s.problem())
		})
	}
}
