package monitor_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// shopMachine counts its calls and rows as a model does. A command is a number of orders, and 0 is refused.
type shopMachine struct {
	statemachine.StateMachine
	isNew bool
	calls wire.CommandUsage
	rows  uint64
}

func (m *shopMachine) Apply(e statemachine.Entry) []byte {
	count := binary.BigEndian.Uint64(e.Command)
	if count == 0 {
		m.calls.Refused++
		return nil
	}
	m.calls.Executed++
	m.rows += count
	e.Command = kv.Put([]byte(userData), []byte(userData))
	return m.StateMachine.Apply(e)
}

func (m *shopMachine) Schema() []string {
	items := []string{"state struct", "state.Orders table[int]string"}
	if m.isNew {
		items = append(items, "state.Discount int", "command:discount int", "result:discount int")
	}
	return items
}

func (*shopMachine) SetSchema(statemachine.Schema) error { return nil }
func (*shopMachine) ChangeSchema([]string) error         { return nil }
func (*shopMachine) Reports() bool                       { return true }

func (*shopMachine) Rows(wire.RowsRequest) (wire.ClientRows, error) {
	return wire.ClientRows{}, errors.ErrUnsupported
}

func (m *shopMachine) Usage() (wire.Usage, error) {
	return wire.Usage{Commands: []wire.CommandUsage{m.calls}, Tables: []wire.TableSize{{Name: "Orders", Rows: m.rows, Bytes: 18 * m.rows}}}, nil
}

// longName must wrap on a phone.
const longName = "place_an_order_for_a_customer_who_has_a_remarkably_long_name"

// shop is a cluster whose servers can get a new release.
type shop struct {
	*servertest.Cluster
	t     *testing.T
	isNew map[raft.ServerID]bool
	pages map[raft.ServerID]http.Handler
}

func startShop(t *testing.T) *shop {
	s := &shop{t: t, isNew: make(map[raft.ServerID]bool), pages: make(map[raft.ServerID]http.Handler)}
	s.Cluster = servertest.Start(t, servertest.Options{
		Configure: func(id raft.ServerID, o *server.Options) { o.Profile.Name = []string{"paris", "oslo", "rome"}[id-1] },
		Machine: func(id raft.ServerID) statemachine.StateMachine {
			return &shopMachine{StateMachine: kv.New(), isNew: s.isNew[id], calls: wire.CommandUsage{Name: longName}}
		},
	})
	for _, id := range s.IDs() {
		s.openPage(id)
	}
	time.Sleep(calmTime)
	return s
}

func (s *shop) openPage(id raft.ServerID) {
	internals.Of(s.Server(id)).SetClusterName("shop")
	s.pages[id] = monitor.Handler(s.Server(id), monitor.Options{})
}

func (s *shop) restart(id raft.ServerID) {
	require.NoError(s.t, s.Crash(id))
	require.NoError(s.t, s.Start(id))
	s.openPage(id)
	time.Sleep(calmTime)
}

func (s *shop) order(count int) {
	_, err := s.Propose(s.t.Context(), binary.BigEndian.AppendUint64(nil, uint64(count)))
	require.NoError(s.t, err)
}

func (s *shop) upgrade(action client.UpgradeAction) {
	_, err := s.Client().Upgrade(s.t.Context(), action)
	require.NoError(s.t, err)
	time.Sleep(calmTime)
}

func TestEveryPageFollowsARelease(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startShop(t)
		requireLines := func(want ...string) {
			t.Helper()
			for id, h := range s.pages {
				var got []string
				for _, r := range getJSON[struct{ Releases []struct{ Lines []string } }](t, h, "/verdict").Releases {
					got = append(got, r.Lines...)
				}
				require.Len(t, got, len(want), "server %d", id)
				for i := range want {
					require.Contains(t, got[i], want[i], "server %d", id)
				}
			}
		}
		requireLines()
		s.upgrade(client.UpgradeHold)
		requireLines("Upgrades are held")
		const field, command = "will add: the field Discount.", "will add: the command discount."
		s.isNew[3] = true
		s.restart(3)
		requireLines("runs on server 3; servers 1, 2 did not report it.", "waits for server 1: ", "waits for server 2: ", "Upgrades are held", field, command)
		for id := raft.ServerID(1); id <= 2; id++ {
			s.isNew[id] = true
			s.restart(id)
		}
		requireLines("runs on every server", "Only the hold is left", field, command)
		s.upgrade(client.UpgradeRelease)
		requireLines()
	})
}

// The oracle counts the calls since each server's start.
func TestReplayCountsAsNoCallAndNoThroughput(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	bubble.Test(t, func(t *testing.T) {
		s, want := startShop(t), make(map[raft.ServerID][2]int)
		for range 6 {
			for range random.IntN(8) {
				count := random.IntN(2)
				s.order(count)
				for _, id := range s.IDs() {
					want[id] = [2]int{want[id][0] + count, want[id][1] + 1 - count}
				}
			}
			time.Sleep(time.Second)
			restarted := raft.ServerID(1 + random.IntN(3))
			s.restart(restarted)
			delete(want, restarted)
			points := getJSON[[]struct {
				AfterGap   bool `json:"after_gap"`
				Throughput map[string]float64
			}](t, s.pages[restarted], "/samples?group=1")
			require.True(t, points[0].AfterGap)
			require.Zero(t, points[0].Throughput["commands"])
			for id, h := range s.pages {
				if random.IntN(3) == 0 { // The counters must not depend on when they are read.
					continue
				}
				_, text := sendRequest(h, http.MethodGet, "/metrics")
				for i, outcome := range []string{"executed", "refused"} {
					require.Contains(t, text, fmt.Sprintf(`outcome="%s",server="%d"} %d`+"\n", outcome, id, want[id][i]))
				}
				require.Contains(t, text, fmt.Sprintf(`oarlock_commands_total{group="1",server="%d"} %d`+"\n", id, want[id][0]+want[id][1]))
			}
		}
	})
}

func TestMemberThatHasNotAnsweredTheLeaderIsNotBehindByAFigure(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startShop(t)
		s.order(1)
		dead, err := s.Leader(t.Context())
		require.NoError(t, err)
		require.NoError(t, s.Crash(dead))
		delete(s.pages, dead)
		time.Sleep(calmTime)
		for _, h := range s.pages {
			member := getJSON[struct {
				Groups []struct{ Members []map[string]any }
			}](t, h, "/verdict").Groups[0].Members[dead-1]
			require.Contains(t, member, "behind")
			require.Nil(t, member["behind"])
			_, text := sendRequest(h, http.MethodGet, "/metrics")
			require.NotContains(t, text, fmt.Sprintf(`oarlock_follower_lag_entries{follower="%d"`, dead))
		}
	})
}
