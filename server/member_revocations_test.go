package server

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// laptopCredentials takes every caller for the client "laptop".
type laptopCredentials struct {
	revocation.Credentials
	keeper *revocation.Keeper
}

func (laptopCredentials) IsClient(net.Conn) bool { return true }

func (c laptopCredentials) Check(net.Conn) error {
	if c.keeper.View().List["laptop"].IsRevoked() {
		return wire.ErrDenied
	}
	return nil
}

func TestRequestOfAnOpenConnectionWaitsForTheListOfALeaderThatHasReturned(t *testing.T) {
	records, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
	require.NoError(t, err)
	defer records.Close()
	bubble.Test(t, func(t *testing.T) {
		keeper, err := revocation.Open(records, revocation.BytesMax)
		require.NoError(t, err)
		s := new(Server)
		r := &s.revocations
		r.keeper, r.credentials, r.exchange = keeper, laptopCredentials{keeper: keeper}, revocation.NewExchange(keeper)
		r.exchange.Plan(time.Now(), []transport.PeerStatus{{ID: 2, Error: "refused"}})
		check := s.checkRevocations(nil)
		require.NoError(t, check(), "a server that reaches no peer uses its own list")

		require.True(t, r.admits(&raft.Message{Type: raft.MessageAppendRequest, From: 2}))
		outcome := make(chan error, 1)
		go func() { outcome <- check() }()
		synctest.Wait()
		require.Empty(t, outcome)
		list := revocation.List{"laptop": {Revoked: 5}}.Encode()
		require.NoError(t, r.receive(&wire.ReplicaReport{Server: 2, List: &wire.RevocationNotice{Digest: revocation.Digest(list), List: list}}))
		require.ErrorIs(t, <-outcome, wire.ErrDenied)
		require.ErrorIs(t, check(), wire.ErrDenied)
	})
}
