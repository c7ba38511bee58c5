package main

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// serveEndingChange acts as a leader whose change can no longer be cancelled, and completes after the first attempt.
func serveEndingChange(conn net.Conn) {
	defer conn.Close()
	completed := false
	for r := wire.NewClientReader(conn, 1<<20, false); r.Fill() == nil; {
		for raw, _ := r.Buffered(); raw != nil; raw, _ = r.Buffered() {
			request, _, _ := wire.ParseClientRequest(raw)
			out, _ := wire.AppendClientValue(nil, request.ID, map[wire.Method]any{
				wire.MethodHello:            wire.ClientHello{Version: 1, Feed: true, Cluster: make([]byte, 16), Server: 1, CommandBytesMax: 1 << 16},
				wire.MethodPlanMembership:   wire.ClientPlanOf(raft.MembershipPlan{}, wire.ErrChangeOpen),
				wire.MethodChangeMembership: wire.ClientMembershipOf(raft.MembershipAt{}),
			}[request.Method])
			if request.Method == wire.MethodChangeMembership && !completed {
				out, completed = wire.AppendClientError(nil, request.ID, wire.ErrChangeOpen), true
			}
			conn.Write(out)
		}
	}
}

func TestCancelThatComesTooLateFails(t *testing.T) {
	t.Parallel()
	c, err := client.New(client.Options{Servers: []string{"leader"}, Group: 2, Sessionless: true, Dial: func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		go serveEndingChange(far)
		return near, nil
	}})
	require.NoError(t, err)
	defer c.Close()
	g := adminCall{flags: &memberFlags{}, conf: &config.Config{}, cluster: inspect.Cluster{Config: &config.Config{}}, client: c, ctx: t.Context(), group: 2}
	require.ErrorIs(t, g.changeAllGroups(raft.MembershipChange{Cancel: true}, false), client.ErrChangeOpen)
}

func TestRefusalsAreRetriedForTheElectionTimeoutInForce(t *testing.T) {
	g := &adminCall{cluster: inspect.Cluster{Config: config.Default()}}
	require.Equal(t, 1200*time.Millisecond, g.allGroupsOptions().RetryTime)
	var slow client.GroupStatus
	slow.RaisedTimeout = 7 * time.Second
	g.answers = []inspect.Answer{{}, {Status: client.Status{Groups: []client.GroupStatus{{}, slow}}}}
	require.Equal(t, 14*time.Second, g.allGroupsOptions().RetryTime)
}
