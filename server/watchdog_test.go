package server_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// reentrant is a ledger that runs a function from inside Apply or Query when it receives "call".
type reentrant struct {
	ledger
	call func()
}

func (m *reentrant) Apply(e statemachine.Entry) []byte {
	if string(e.Command) == "call" {
		m.call()
	}
	return m.ledger.Apply(e)
}

func (m *reentrant) Query(q []byte) ([]byte, error) {
	if string(q) == "call" {
		m.call()
	}
	return m.ledger.Query(q)
}

func TestStateMachineThatWaitsForItselfIsReported(t *testing.T) {
	for _, test := range []struct {
		name, want string // want is empty if the machine is only slow
		inQuery    bool
		call       func(ctx context.Context, s *server.Server, c *client.Client)
	}{
		{"Propose in Apply", "server.Server.Propose", false, func(ctx context.Context, s *server.Server, _ *client.Client) {
			s.Propose(ctx, group, nil)
		}},
		{"Barrier in Apply", "server.Server.Barrier", false, func(ctx context.Context, s *server.Server, _ *client.Client) {
			s.Barrier(ctx, group)
		}},
		{"QueryLocal in Query", "server.Server.QueryLocal", true, func(ctx context.Context, s *server.Server, _ *client.Client) {
			s.QueryLocal(ctx, group, nil)
		}},
		{"a client in Query", "client.Client.Propose", true, func(ctx context.Context, _ *server.Server, c *client.Client) {
			c.Propose(ctx, nil)
		}},
		{"a call on another goroutine", "", false, func(ctx context.Context, s *server.Server, _ *client.Client) {
			go s.Barrier(ctx, group)
			<-ctx.Done()
		}},
		{"a slow Apply", "", false, func(ctx context.Context, _ *server.Server, _ *client.Client) { <-ctx.Done() }},
	} {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				machine := new(reentrant)
				c := newCluster(t, 1, func(c *cluster) {
					c.machine = func(*member) statemachine.StateMachine { return machine }
				}).start()
				s, operator := c.leader().server, c.newClient()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				machine.call = func() { test.call(ctx, s, operator) }
				otherGroup := &reentrant{call: func() { <-ctx.Done() }}
				require.NoError(t, s.OpenGroup(server.GroupOptions{ID: 2, StateMachine: otherGroup, Founders: c.initialMembers()}))
				awaitFinalized(t, s, 2)
				s.SubmitQuery(2, []byte("call"), make(resultChannel, 1))
				done := make(resultChannel, 1)
				if test.inQuery {
					s.SubmitQuery(group, []byte("call"), done)
				} else {
					s.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("call")}, done)
				}
				time.Sleep(3 * time.Second)
				problems := strings.Join(s.Status().Troubles, "\n")
				require.NotContains(t, problems, "group 2", "the other group is only slow")
				if test.want == "" {
					require.NotContains(t, problems, "waits for itself")
				} else {
					require.Regexp(t, `group 1 is blocked in `+test.want+`, called at \S*watchdog_test.go:\d+: .* waits for itself`, problems)
				}
				cancel()
				require.NoError(t, (<-done).err)
				time.Sleep(2 * time.Second)
				require.Empty(t, s.Status().Troubles)
			})
		})
	}
}

func TestCloseFromInsideApplyNamesTheCall(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		machine, closed := new(reentrant), make(chan error, 1)
		c := newCluster(t, 1, func(c *cluster) {
			c.machine = func(*member) statemachine.StateMachine { return machine }
		}).start()
		s := c.leader().server
		machine.call = func() { closed <- s.Close() }
		s.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("call")}, make(resultChannel, 1))
		err := <-closed
		require.ErrorIs(t, err, server.ErrStuck)
		require.ErrorContains(t, err, "is blocked in server.Server.Close")
	})
}
