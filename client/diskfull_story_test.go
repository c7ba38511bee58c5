package client

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

// It lasts until an operator has made room: whoever waits is told, and not kept until its context ends.
func TestFullDisksAreReportedAndNotTriedAgain(t *testing.T) {
	s := newStory(t, coreOptions{})
	s.start(OpPropose, "a")
	id := s.open("one")
	s.fail(id, s.next(id, wire.MethodPropose), fmt.Errorf("%w: free 5 MiB in /data", ErrDiskFull))
	require.ErrorIs(t, s.ended["a"].Err, ErrDiskFull)
	require.NotErrorIs(t, s.ended["a"].Err, ErrUnknown)
	require.ErrorContains(t, s.ended["a"].Err, "free 5 MiB in /data")

	s.start(OpPropose, "b") // a moment later there is room, and nothing has to be waited for
	s.succeed(id, s.next(id, wire.MethodPropose))
	require.NoError(t, s.ended["b"].Err)
}

func TestFullDisksAfterALostAttemptProveNothing(t *testing.T) {
	s := newStory(t, coreOptions{})
	s.start(OpPropose, "a")
	id := s.open("one")
	s.next(id, wire.MethodPropose)
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.act()
	s.wake()
	id = s.connect("one")
	s.fail(id, s.next(id, wire.MethodPropose), ErrDiskFull)
	require.ErrorIs(t, s.ended["a"].Err, ErrUnknown)
	require.ErrorIs(t, s.ended["a"].Err, ErrDiskFull)
}

func TestClientWithoutASessionIsToldOfFullDisks(t *testing.T) {
	s := newStory(t, coreOptions{})
	s.start(OpPropose, "a")
	id := s.connect("one")
	s.fail(id, s.next(id, wire.MethodSessionOpen), ErrDiskFull)
	require.ErrorIs(t, s.ended["a"].Err, ErrDiskFull)
}

// What was refused is in no log. If it counted as a use of the session, nobody would keep that, and after an hour of
// full disks a command whose answer was lost before would be executed twice.
func TestSessionIsKeptWhileAllCommandsAreRefused(t *testing.T) {
	s := newStory(t, coreOptions{})
	s.start(OpPropose, "first")
	id := s.open("one")
	s.succeed(id, s.next(id, wire.MethodPropose))
	expiry := s.core.sessionExpiry
	require.Positive(t, expiry)
	for end, n := s.now+expiry/2, 0; s.now < end; n++ {
		s.now += expiry / 20
		s.start(OpPropose, fmt.Sprint(n))
		s.take(id)
		for _, r := range s.sent[id] {
			if r.Method == wire.MethodSessionKeep {
				return
			}
		}
		s.fail(id, s.next(id, wire.MethodPropose), ErrDiskFull)
	}
	t.Fatalf("the session is not kept within %v of %v", time.Duration(expiry/2), expiry)
}
