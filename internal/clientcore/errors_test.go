package clientcore

import (
	"context"
	"fmt"
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// expireCall cancels a call as an expired deadline would, and returns the call's error.
func (s *coreDriver) expireCall(h Handle, name string) error {
	s.core.Cancel(s.now, h, context.DeadlineExceeded)
	s.collectActions()
	require.ErrorIs(s.t, s.completed[name].Err, context.DeadlineExceeded)
	return s.completed[name].Err
}

// The error of a call that timed out includes the latest error from a server, although the outcome stays unknown.
func TestErrUnknownIncludesTheLastFailure(t *testing.T) {
	stopped := fmt.Errorf("%w: apply entries 7 to 7: it cannot", wire.ErrFenced)
	for _, op := range []Op{OpPropose, OpChangeMembership} {
		t.Run(fmt.Sprint("said by a server ", op), func(t *testing.T) {
			s := newCoreDriver(t, Options{})
			body := []byte("a")
			if op == OpChangeMembership {
				body = wire.AppendClientChange(nil, addServerTwo)
			}
			h := s.core.Start(s.now, op, body, "a")
			s.collectActions()
			open := s.connectAndOpenSession
			if op == OpChangeMembership {
				open = s.connect
			}
			id := open("one")
			s.fail(id, s.takeRequest(id, opMethods[op]), WithUnknownOutcome(stopped))
			err := s.expireCall(h, "a")
			require.ErrorIs(t, err, wire.ErrUnknown)
			require.Equal(t, wire.CodeUnknown, wire.CodeOf(err))
			require.ErrorContains(t, err, "replica stopped: apply entries 7 to 7: it cannot")
			require.ErrorAs(t, err, new(*wire.RemoteError), "the server's error is wrapped")
		})
	}
	t.Run("a refusal after it", func(t *testing.T) {
		s := newCoreDriver(t, Options{Addresses: []string{"one", "two"}})
		h := s.core.Start(s.now, OpChangeMembership, wire.AppendClientChange(nil, addServerTwo), "a")
		s.collectActions()
		id := s.connect(s.dials[0].Address)
		s.fail(id, s.takeRequest(id, wire.MethodChangeMembership), wire.ErrUnknown)
		s.advanceToDeadline()
		s.fail(id, s.takeRequest(id, wire.MethodChangeMembership), stopped)
		err := s.expireCall(h, "a")
		require.ErrorIs(t, err, wire.ErrUnknown, "the first attempt may have done it")
		require.ErrorIs(t, err, wire.ErrFenced)
		require.Equal(t, wire.ClassUnknown, wire.ClassOf(err))
	})
	t.Run("a connection that was lost", func(t *testing.T) {
		s := newCoreDriver(t, Options{})
		h := s.start(OpPropose, "a")
		id := s.connectAndOpenSession("one")
		s.takeRequest(id, wire.MethodPropose)
		s.core.Disconnected(s.now, id, net.ErrClosed)
		s.collectActions()
		require.EqualError(t, s.expireCall(h, "a"), "oarlock: outcome unknown: context deadline exceeded (connection to one: use of closed network connection)")
	})
	t.Run("a connection that was closed before the first response", func(t *testing.T) {
		s := newCoreDriver(t, Options{})
		h := s.start(OpPropose, "a")
		id := s.dials[0].Conn
		s.core.Connected(s.now, id)
		s.collectActions()
		s.core.Disconnected(s.now, id, io.EOF)
		s.collectActions()
		require.ErrorContains(t, s.expireCall(h, "a"), "EOF before the first response; if the server uses TLS")
	})
	t.Run("nothing", func(t *testing.T) {
		s := newCoreDriver(t, Options{})
		h := s.start(OpPropose, "a")
		id := s.connectAndOpenSession("one")
		s.takeRequest(id, wire.MethodPropose)
		require.EqualError(t, s.expireCall(h, "a"), "oarlock: outcome unknown: context deadline exceeded")
	})
}

// Servers may know the leader's id but not its address. The error must report that, rather than "no server answered".
func TestErrorNamesALeaderWhoseAddressIsUnknown(t *testing.T) {
	says := "server 4 is leader, but its address is not known: record it with `oarlock member address`, or give it to the client"
	for _, sessionless := range []bool{false, true} {
		s := newCoreDriver(t, Options{Sessionless: sessionless})
		h := s.start(OpPropose, "a")
		id := s.connect("one")
		method := wire.MethodSessionOpen
		if sessionless {
			method = wire.MethodPropose
		}
		s.fail(id, s.takeRequest(id, method), &wire.NotLeaderError{Leader: 4})
		err := s.expireCall(h, "a")
		require.ErrorIs(t, err, wire.ErrNotSent)
		require.ErrorContains(t, err, says)
	}
	require.ErrorContains(t, &wire.NotLeaderError{Leader: 4}, says, "the server-side error has the same text")

	// If the options give the leader's address, the client connects there.
	s := newCoreDriver(t, Options{ByID: map[raft.ServerID]string{4: "four"}})
	for s.core.leaderRoute.target != "one" {
		s.core.targetNextServer(&s.core.leaderRoute, "")
	}
	s.start(OpPropose, "a")
	id := s.connect("one")
	s.fail(id, s.takeRequest(id, wire.MethodSessionOpen), &wire.NotLeaderError{Leader: 4})
	s.connect("four")
}
