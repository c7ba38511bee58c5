package clientcore

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

// Disks stay full until an operator frees space, so the caller gets the error at once instead of a timeout.
func TestDiskFullErrorIsReturnedWithoutRetrying(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.start(OpPropose, "a")
	id := s.connectAndOpenSession("one")
	s.fail(id, s.takeRequest(id, wire.MethodPropose), fmt.Errorf("%w: free 5 MiB in /data", wire.ErrDiskFull))
	require.ErrorIs(t, s.completed["a"].Err, wire.ErrDiskFull)
	require.NotErrorIs(t, s.completed["a"].Err, wire.ErrUnknown)
	require.ErrorContains(t, s.completed["a"].Err, "free 5 MiB in /data")

	s.start(OpPropose, "b") // space has been freed, and the next call is sent without a backoff
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	require.NoError(t, s.completed["b"].Err)
}

func TestDiskFullAfterALostAttemptReturnsErrUnknown(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.start(OpPropose, "a")
	id := s.connectAndOpenSession("one")
	s.takeRequest(id, wire.MethodPropose)
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.advanceToDeadline()
	id = s.connect("one")
	s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrDiskFull)
	require.ErrorIs(t, s.completed["a"].Err, wire.ErrUnknown)
	require.ErrorIs(t, s.completed["a"].Err, wire.ErrDiskFull)
}

func TestDiskFullOnSessionOpenFailsTheProposal(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.start(OpPropose, "a")
	id := s.connect("one")
	s.fail(id, s.takeRequest(id, wire.MethodSessionOpen), wire.ErrDiskFull)
	require.ErrorIs(t, s.completed["a"].Err, wire.ErrDiskFull)
}

// A refused command never reaches the log, so it does not renew the session. If the client counted it as a renewal, the
// session would expire after an hour of full disks, and a command whose response was lost could be executed twice.
func TestSessionIsKeptAliveWhileAllCommandsAreRefused(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.start(OpPropose, "first")
	id := s.connectAndOpenSession("one")
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	expiry := s.core.sessionExpiry
	require.Positive(t, expiry)
	for end, n := s.now+expiry/2, 0; s.now < end; n++ {
		s.now += expiry / 20
		s.start(OpPropose, fmt.Sprint(n))
		s.collectRequests(id)
		for _, r := range s.sent[id] {
			if r.Method == wire.MethodSessionKeep {
				return
			}
		}
		s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrDiskFull)
	}
	t.Fatalf("the session is not kept within %v of %v", time.Duration(expiry/2), expiry)
}
