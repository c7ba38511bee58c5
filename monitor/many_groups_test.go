package monitor_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

type panickingStore struct{ statemachine.StateMachine }

func (panickingStore) Apply(statemachine.Entry) []byte { panic("broken") }

func TestManyGroupsAreCountedAndProbedWithoutReadingThem(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{
			Servers: 1, FailuresExpected: true, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
		})
		s, alone := c.Server(1), []raft.Member{{ID: 1, Address: memnet.Address(1)}}
		for id := raft.GroupID(2); id <= 120; id++ {
			require.NoError(t, s.OpenGroup(server.GroupOptions{ID: id, StateMachine: panickingStore{kv.New()}, Founders: alone}))
		}
		require.NoError(t, s.OpenGroup(server.GroupOptions{ID: 500, StateMachine: kv.New()}))
		h := monitor.Handler(s, monitor.Options{})
		get := func(path string, want int) string {
			t.Helper()
			code, body := sendRequest(h, http.MethodGet, path)
			require.Equal(t, want, code, body)
			return body
		}
		time.Sleep(time.Second)
		require.Contains(t, get("/readyz", http.StatusServiceUnavailable), "group 500")
		require.NoError(t, s.EraseGroup(t.Context(), 500))
		get("/readyz", http.StatusOK)

		_, err := s.Propose(t.Context(), 110, []byte("x"))
		require.Error(t, err)
		require.NoError(t, s.OpenGroup(server.GroupOptions{ID: 500, StateMachine: kv.New()}))
		time.Sleep(time.Second)
		get("/readyz", http.StatusOK)
		get("/livez", http.StatusServiceUnavailable)
		unread, _ := s.GroupStatus(2)
		require.Zero(t, unread.Reads)

		text := get("/metrics/brief", http.StatusOK)
		require.Contains(t, text, `oarlock_groups{server="1",state="leader"} 119`)
		require.Contains(t, text, `oarlock_groups{server="1",state="stopped"} 1`)
		require.Contains(t, text, `oarlock_stopped{group="110",server="1"} 1`)
		require.Equal(t, 102, strings.Count(text, "\noarlock_term{"))
		require.Equal(t, 121, strings.Count(get("/metrics", http.StatusOK), "\noarlock_term{"))

		type groups struct {
			Groups []struct{ Group raft.GroupID }
		}
		require.Len(t, getJSON[groups](t, h, "/status").Groups, 121)
		require.Len(t, getJSON[groups](t, h, "/status?brief=115").Groups, 103)
		require.Equal(t, raft.GroupID(115), getJSON[groups](t, h, "/verdict?brief=115").Groups[1].Group)
	})
}

func TestRemovedAndErasedReplicasDoNotCountForReadiness(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startCluster(t)
		var initial []raft.Member
		for _, id := range c.IDs() {
			initial = append(initial, raft.Member{ID: id, Address: memnet.Address(id)})
		}
		for _, id := range c.IDs() {
			require.NoError(t, c.Server(id).OpenGroup(server.GroupOptions{ID: 2, StateMachine: kv.New(), Founders: initial}))
		}
		second, err := c.NewClient(client.Options{Group: 2})
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		_, err = second.ChangeMembership(t.Context(), raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: initial[2]}}})
		require.NoError(t, err)
		s := c.Server(3)
		requireReady := func() {
			time.Sleep(5 * time.Second)
			require.NoError(t, health.WaitReady(t.Context(), s, 0))
			require.NoError(t, new(health.Probe).Check(t.Context(), s))
		}
		requireReady()
		require.NoError(t, s.EraseGroup(t.Context(), 2))
		requireReady()
		require.NoError(t, s.OpenGroup(server.GroupOptions{ID: 2, StateMachine: kv.New(), Founders: initial}))
		requireReady()
		require.Empty(t, health.Problems(s.Status()))
	})
}
