package clients

import (
	"net"
	"testing"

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
			r := wire.ClientRequest{ID: uint32(m), Method: m, Version: wire.ClientVersion, Group: 1, Body: []byte("x"), Check: wire.CheckNow}
			switch m {
			case wire.MethodSessionKeep, wire.MethodSessionClose:
				r.Session = 77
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
