package clients

import (
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// fixedRightAuthorizer gives all clients the same right.
type fixedRightAuthorizer wire.Right

func (l fixedRightAuthorizer) Authorize(net.Conn) Client {
	return Client{Name: "dashboard", Right: wire.Right(l)}
}

func TestRequestIsDeniedExactlyIfTheClientLacksItsRight(t *testing.T) {
	change := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: raft.Member{ID: 1}}}}
	for _, has := range []wire.Right{0, wire.RightNone, wire.RightRead, wire.RightWrite, wire.RightAdmin} {
		f := newFakeBackend()
		c := New(f, Options{Authorizer: fixedRightAuthorizer(has)}, nil)
		v := connectClient(t, c)
		for m := wire.MethodHello; m <= wire.MethodLast; m++ {
			if m.String() == "" { // not every number is in use
				continue
			}
			r := wire.ClientRequest{ID: uint32(m), Method: m, Version: wire.ClientVersion, Group: 1, Body: []byte("x"), Check: wire.CheckNow}
			switch m {
			case wire.MethodSessionKeep, wire.MethodSessionClose:
				r.Session = 77
			case wire.MethodRows:
				r.Rows = new(wire.RowsRequest)
			case wire.MethodBackupRecord, wire.MethodArchiveRecord:
				r.BackupIndex, r.BackupTime, r.LagMax = 1, 1, 1
			case wire.MethodChangeMembership, wire.MethodPlanMembership:
				r.Body = wire.AppendClientChange(nil, change)
			}
			err := v.roundTrip(r).Err
			if has >= m.Right() || m.Right() == wire.RightNone {
				require.NotErrorIs(t, err, wire.ErrDenied, "%s by one who has the right %s", m, has)
				continue
			}
			require.ErrorIs(t, err, wire.ErrDenied, "%s by one who has the right %s", m, has)
			require.ErrorContains(t, err, m.String()+" needs the right "+m.Right().String()+"; dashboard has only the right")
		}
		if has < wire.RightWrite {
			require.Zero(t, f.submitted, "a denied command reached the server")
		}
		c.Close()
	}
}

func TestEveryClientMayDoEverythingWithoutAnAuthorizer(t *testing.T) {
	c := New(newFakeBackend(), Options{}, nil)
	defer c.Close()
	require.NoError(t, connectClient(t, c).roundTrip(wire.ClientRequest{Method: wire.MethodStepDown, Group: 1}).Err)
}

func TestDeniedRequestIsLoggedOnceWithTheClientsName(t *testing.T) {
	var log strings.Builder
	c := New(newFakeBackend(), Options{Authorizer: fixedRightAuthorizer(wire.RightRead)}, slog.New(slog.NewTextHandler(&log, nil)))
	v := connectClient(t, c)
	for range 3 {
		require.ErrorIs(t, v.roundTrip(wire.ClientRequest{Method: wire.MethodStepDown, Group: 1}).Err, wire.ErrDenied)
	}
	c.Close()
	require.Equal(t, 1, strings.Count(log.String(), `msg="request denied" client=dashboard`), log.String())
	require.Contains(t, log.String(), "request="+wire.MethodStepDown.String())
}

func TestRetryingClientDoesNotHideTheDenialsOfOthers(t *testing.T) {
	var l denialLimiter
	now, lines := time.Now(), 0
	for i := range 3 * deniedClientsMax {
		noisy, _ := l.allow("noisy", now)
		require.Equal(t, i == 0, noisy)
		if ok, _ := l.allow(fmt.Sprint(i), now); ok {
			lines++
		}
	}
	require.Equal(t, deniedClientsMax-1, lines)
	ok, missed := l.allow("noisy", now.Add(time.Minute))
	require.True(t, ok)
	require.Equal(t, 2*(2*deniedClientsMax+1), missed)
}
