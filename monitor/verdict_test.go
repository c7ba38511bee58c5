package monitor_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

type verdict struct {
	Level, Text string
	Notes       []string
	Groups      []struct{ Up, Tolerates int }
	Servers     []struct {
		ID       raft.ServerID
		Version  string
		Problems int
	}
}

func getJSON[T any](t *testing.T, h http.Handler, path string) (value T) {
	code, body := sendRequest(h, "GET", path)
	require.Equal(t, http.StatusOK, code, body)
	require.NoError(t, json.Unmarshal([]byte(body), &value))
	return value
}

func sentences(t *testing.T, h http.Handler) (all []string) {
	for _, e := range getJSON[[]struct{ Sentence string }](t, h, "/events") {
		all = append(all, e.Sentence)
	}
	return all
}

func handlers(c *servertest.Cluster) map[raft.ServerID]http.Handler {
	all := make(map[raft.ServerID]http.Handler)
	for _, id := range c.IDs() {
		all[id] = monitor.Handler(c.Server(id), monitor.Options{})
	}
	return all
}

// calmTime is the virtual time in which a cluster elects a leader and every handler completes a survey.
const calmTime = 7 * time.Second

func TestEveryPageNoticesAServerThatFallsSilentAndReturns(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startCluster(t)
		pages := handlers(c)
		leader, err := c.Leader(t.Context())
		require.NoError(t, err)
		away := leader%3 + 1
		c.Server(away).SetProblem("test", http.ErrNotSupported)
		time.Sleep(calmTime)
		for _, h := range pages {
			v := getJSON[verdict](t, h, "/verdict")
			require.Equal(t, "ok: 3 of 3 servers up; the cluster survives one failure", v.Level+": "+v.Text)
			require.Len(t, v.Servers, 3)
			require.Equal(t, server.Version(), v.Servers[away-1].Version)
			require.Equal(t, 1, v.Servers[away-1].Problems)
		}
		c.Isolate(away)
		time.Sleep(calmTime)
		for id, h := range pages {
			v, want := getJSON[verdict](t, h, "/verdict"), "degraded: 2 of 3 servers up; one more failure stops the cluster"
			if id == away {
				want = "unknown: 1 of 3 servers reachable from here; the cluster is stopped, unless the others have a leader"
			}
			require.Equal(t, want, v.Level+": "+v.Text)
		}
		c.Heal()
		time.Sleep(calmTime)
		for id, h := range pages {
			about := slices.DeleteFunc(sentences(t, h), func(s string) bool {
				return !strings.HasPrefix(s, fmt.Sprintf("Server %d is ", away))
			})
			if id != away {
				require.Equal(t, []string{
					fmt.Sprintf("Server %d is up again.", away), fmt.Sprintf("Server %d is silent: it does not answer the leader.", away),
				}, about)
			}
		}
	})
}

// The oracle knows which servers run, and on which side of a partition.
func TestEveryPageJudgesRandomCrashesAndPartitions(t *testing.T) {
	seed := testcluster.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	bubble.Test(t, func(t *testing.T) {
		n := 3 + r.IntN(3)
		c := servertest.Start(t, servertest.Options{Servers: n, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		require.NoError(t, c.Settle(t.Context()))
		pages := handlers(c)
		for range 12 {
			sides := make([][]raft.ServerID, 2)
			for _, id := range c.IDs() {
				switch runs := r.IntN(5) > 0; {
				case runs && pages[id] == nil:
					require.NoError(t, c.Start(id))
					pages[id] = monitor.Handler(c.Server(id), monitor.Options{})
				case !runs && pages[id] != nil:
					require.NoError(t, c.Crash(id))
					delete(pages, id)
				}
				if side := r.IntN(5) / 4; pages[id] != nil {
					sides[side] = append(sides[side], id)
				}
			}
			c.Heal()
			c.Partition(sides...)
			time.Sleep(calmTime)
			for _, side := range sides {
				up, majority, level := len(side), n/2+1, "down"
				switch {
				case up == n:
					level = "ok"
				case up >= majority:
					level = "degraded"
				case n-up >= majority:
					level = "unknown"
				}
				for _, id := range side {
					v := getJSON[verdict](t, pages[id], "/verdict")
					require.Equal(t, []any{level, up, max(-1, up-majority)}, []any{v.Level, v.Groups[0].Up, v.Groups[0].Tolerates},
						"server %d of %d, sides %v: %s", id, n, sides, v.Text)
					_, text := sendRequest(pages[id], "GET", "/metrics")
					number := slices.Index([]string{"ok", "degraded", "unknown", "down"}, level)
					require.Contains(t, text, fmt.Sprintf(`oarlock_verdict{server="%d"} %d`, id, number))
				}
			}
		}
	})
}

// brittleMachine panics at a command that is its id.
type brittleMachine struct {
	statemachine.StateMachine
	id raft.ServerID
}

func (m *brittleMachine) Apply(e statemachine.Entry) []byte {
	if string(e.Command) == fmt.Sprint(m.id) {
		panic("broken")
	}
	return nil
}

func TestStoppedLeaderIsNotShownAsLeader(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{FailuresExpected: true, Machine: func(id raft.ServerID) statemachine.StateMachine {
			return &brittleMachine{kv.New(), id}
		}})
		pages := handlers(c)
		leader, err := c.Leader(t.Context())
		require.NoError(t, err)
		s := c.Server(leader)
		_, err = s.Propose(t.Context(), raft.DefaultGroup, fmt.Append(nil, leader))
		require.Error(t, err)
		time.Sleep(calmTime)
		g, _ := s.GroupStatus(raft.DefaultGroup)
		require.Error(t, g.Fenced)
		require.Equal(t, []any{raft.RoleFollower, raft.ServerID(0)}, []any{g.Role, g.Leader})
		lines := metricLines(t, s)
		require.Contains(t, lines, fmt.Sprintf(`oarlock_leader{group="1",server="%d"} 0`, leader))
		require.NotContains(t, strings.Join(lines, "\n"), "oarlock_follower_silent_seconds")
		for _, h := range pages {
			v := getJSON[verdict](t, h, "/verdict")
			require.Equal(t, "2 of 3 servers up; one more failure stops the cluster", v.Text)
			require.Equal(t, []string{fmt.Sprintf("server %d has stopped", leader)}, v.Notes)
		}
	})
}

// There are more groups than a survey asks about at once.
func TestVerdictNamesTheGroupThatAServerHasNotOpened(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const last = 40
		c := startCluster(t)
		require.NoError(t, c.Settle(t.Context()))
		g, _ := c.Server(1).GroupStatus(raft.DefaultGroup)
		open := func(id raft.ServerID, end raft.GroupID) {
			for group := raft.GroupID(2); group <= end; group++ {
				require.NoError(t, c.Server(id).OpenGroup(server.GroupOptions{ID: group, StateMachine: kv.New(), Founders: g.Membership.Voters}))
			}
		}
		for _, id := range c.IDs() {
			open(id, last)
		}
		time.Sleep(2 * time.Second)
		require.NoError(t, c.Stop(3))
		require.NoError(t, c.Start(3))
		open(3, last-1)
		time.Sleep(3 * time.Second)
		v := getJSON[verdict](t, monitor.Handler(c.Server(1), monitor.Options{}), "/verdict")
		require.Len(t, v.Groups, last)
		require.Equal(t, "group 40: 2 of 3 servers up; one more failure stops the group", v.Text)
		require.Equal(t, []string{"server 3 has not opened the group"}, v.Notes)
	})
}

func TestPageOpensWithTheLastFifteenMinutes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		require.NoError(t, c.Settle(t.Context()))
		h := monitor.Handler(c.Server(1), monitor.Options{})
		time.Sleep(20*time.Minute + time.Second)
		for range 50 {
			_, err := c.Propose(t.Context(), kv.Put([]byte("key"), []byte("value")))
			require.NoError(t, err)
		}
		time.Sleep(5 * time.Second)
		type point struct {
			Time            time.Time
			P99, Throughput map[string]float64
		}
		points := getJSON[[]point](t, h, "/samples?group=1")
		last, before := points[len(points)-1], points[len(points)-2]
		require.Equal(t, 15*time.Minute, last.Time.Sub(points[0].Time))
		require.InDelta(t, 10, last.Throughput["commands"], 1e-6)
		require.Contains(t, last.P99, "apply")
		require.NotContains(t, before.P99, "apply", "nothing was measured")
		require.Len(t, getJSON[[]point](t, h, "/samples?group=1&after="+url.QueryEscape(before.Time.Format(time.RFC3339Nano))), 1)
		require.Empty(t, getJSON[[]point](t, h, "/samples?group=2"))
	})
}

func TestDifferentSettingsAreReportedUntilARollingChangeEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		name, interval := "ada", "1s"
		c := servertest.Start(t, servertest.Options{
			Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
			Configure: func(id raft.ServerID, o *server.Options) {
				o.SharedSettings = map[string]string{"rights.read": name, "checks.interval": interval, fmt.Sprint("only.", id): "set"}
			},
		})
		require.NoError(t, c.Settle(t.Context()))
		name, interval = "grace", "2s"
		for _, changed := range c.IDs() {
			require.NoError(t, c.Stop(changed))
			require.NoError(t, c.Start(changed))
			time.Sleep(calmTime)
			var problems, notes []string
			for id, h := range handlers(c) {
				st := c.Server(id).Status()
				problems, notes = append(problems, st.Troubles...), append(notes, st.Notes...)
				code, body := sendRequest(h, "GET", "/readyz")
				require.Equal(t, http.StatusOK, code, body)
			}
			if changed == 3 {
				require.Empty(t, append(problems, notes...))
				continue
			}
			require.Regexp(t, `rights differ .*\(rights.read\)`, problems)
			require.Regexp(t, "checks.interval is .s instead of .s", notes)
			require.NotRegexp(t, "ada|grace", append(problems, notes...))
		}
	})
}
