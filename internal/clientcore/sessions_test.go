package clientcore

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

func TestRetriesInSeveralSessionsKeepTheirOrder(t *testing.T) {
	s := newCoreDriver(t, Options{})
	for i := range 6 {
		s.start(OpPropose, fmt.Sprint(i))
	}
	id := s.connect("one")
	var sent []wire.ClientRequest
	for session := range uint64(2) {
		open := s.takeRequest(id, wire.MethodSessionOpen)
		s.respond(id, wire.AppendClientSession(nil, open.ID, wire.ClientSession{Session: wire.SessionIDMin + session, Window: 2}))
		sent = append(sent, s.takeRequest(id, wire.MethodPropose), s.takeRequest(id, wire.MethodPropose))
	}
	s.succeed(id, sent[0]) // the first session now takes a command that is newer than those of the second
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.advanceToDeadline()
	id = s.connect("one")
	var retried []string
	for range 4 {
		retried = append(retried, string(s.takeRequest(id, wire.MethodPropose).Body))
	}
	require.Equal(t, []string{"1", "2", "3", "4"}, retried)
}
