package inspect

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

// frontEnds gives a test the command's and the pages' views of a cluster in memory.
type frontEnds struct {
	*servertest.Cluster
	t       *testing.T
	command Cluster
	pages   map[raft.ServerID]http.Handler // of the servers that run
}

func newFrontEnds(t *testing.T, servers *servertest.Cluster) *frontEnds {
	f := &frontEnds{Cluster: servers, t: t, pages: make(map[raft.ServerID]http.Handler)}
	f.command = Cluster{Config: config.Default(), Dialer: remote.Dialer{Dial: servers.Network().DialAddress}, StartAdvice: func() string { return "" }}
	for _, id := range servers.IDs() {
		f.command.Config.Members = append(f.command.Config.Members, config.Member{ID: id, Address: memnet.Address(id)})
		f.pages[id] = monitor.Handler(servers.Server(id), monitor.Options{})
	}
	return f
}

func (f *frontEnds) get(id raft.ServerID, path string) string {
	w := httptest.NewRecorder()
	f.pages[id].ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	require.Equal(f.t, http.StatusOK, w.Code, w.Body.String())
	return w.Body.String()
}

// page returns the level of a server's page, after it has checked that the metric has the same one.
func (f *frontEnds) page(id raft.ServerID) (level health.Level, text string) {
	var v struct {
		Level, Text string
		Notes       []string
	}
	require.NoError(f.t, json.Unmarshal([]byte(f.get(id, "/verdict")), &v))
	number := slices.Index([]string{"ok", "degraded", "unknown", "down"}, v.Level)
	require.Contains(f.t, f.get(id, "/metrics"), fmt.Sprintf("oarlock_verdict{server=\"%d\"} %d\n", id, number))
	return health.Level(number), strings.Join(append(v.Notes, v.Text), "\n")
}

func (f *frontEnds) status() health.Verdict {
	o := f.command.Observe(0, time.Second, true)
	return Judge(o.All, o.Shards, f.command.Config.Timing.ElectionTimeoutMax)
}

func (f *frontEnds) memberWait(allowsRejecting bool, ids ...raft.ServerID) error {
	const timeout = 6 * time.Second
	ctx, cancel := context.WithTimeout(f.t.Context(), timeout)
	defer cancel()
	r := Readiness{Cluster: f.command, Client: f.Client(), Servers: ids, Timeout: timeout, AllowsRejecting: allowsRejecting, Waiting: func(error) {}}
	_, err := r.Wait(ctx)
	return err
}

// poisonedStore calls poison instead of executing a command of that name.
type poisonedStore struct {
	statemachine.StateMachine
	poison func()
}

func (s poisonedStore) Apply(e statemachine.Entry) []byte {
	if string(e.Command) != "poison" {
		return s.StateMachine.Apply(e)
	}
	s.poison()
	return nil
}

// faultyShards is a cluster with shards, whose replicas can stop or hang.
type faultyShards struct {
	*frontEnds
	random  *rand.Rand
	users   *client.Shards
	effects sync.Map // from a server's id to the func() that a poison runs there
}

const faultyShardCount = 4

func startFaultyShards(t *testing.T, seed uint64) *faultyShards {
	c := &faultyShards{random: rand.New(rand.NewPCG(seed, 0))}
	servers := servertest.Start(t, servertest.Options{
		Servers: 3 + c.random.IntN(3), Seed: seed, FailuresExpected: true,
		Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
		Kinds: func(id raft.ServerID) map[string]statemachine.Kind {
			poison := func() {
				if effect, ok := c.effects.Load(id); ok {
					effect.(func())()
				}
			}
			return map[string]statemachine.Kind{"kv": {New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) {
				return poisonedStore{kv.New(), poison}, nil
			}}}
		},
	})
	var err error
	c.users, err = servers.Client().CreateShards(t.Context(), "users", client.ShardOptions{Kind: "kv", Count: faultyShardCount})
	require.NoError(t, err)
	require.NoError(t, servers.Settle(t.Context()))
	c.frontEnds = newFrontEnds(t, servers)
	return c
}

func (c *faultyShards) write(to *client.Client, command []byte) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), 4*time.Second)
	defer cancel()
	_, err := to.Propose(ctx, command)
	return err
}

// situation describes the faults of one step.
type situation struct {
	text     string
	isolated []raft.ServerID
}

// injectFaults stops or hangs replicas of one shard, and then crashes or isolates servers. repair ends all that.
func (c *faultyShards) injectFaults(poisons, cuts bool) (s situation, repair func()) {
	released := make(chan struct{})
	var restart []raft.ServerID
	if poisons {
		shard, state := c.random.IntN(faultyShardCount), health.Catalog(c.Server(1))
		members := state.Record(state.Set("users").Groups[shard]).Members
		hangs := c.random.IntN(2) == 0
		for _, at := range c.random.Perm(len(members))[:1+c.random.IntN(len(members))] {
			id, effect := members[at].Server, func() { <-released }
			if !hangs {
				restart, effect = append(restart, id), func() { panic("poisoned") }
			}
			c.effects.Store(id, effect)
			s.text += fmt.Sprintf("users/%d on %d (hangs: %t); ", shard, id, hangs)
		}
		_ = c.write(c.users.Shard(shard), []byte("poison")) // The outcome depends on which replica leads.
	}
	for _, at := range c.random.Perm(len(c.IDs()))[:1+c.random.IntN(len(c.IDs())-1)] {
		id := c.IDs()[at]
		if _, isPoisoned := c.effects.Load(id); !cuts {
			break
		} else if isPoisoned || c.random.IntN(2) == 0 { // A crash would wait for a state machine that hangs.
			c.Isolate(id)
			s.isolated, s.text = append(s.isolated, id), s.text+fmt.Sprintf("%d is cut off; ", id)
		} else {
			require.NoError(c.t, c.Crash(id))
			delete(c.pages, id)
			restart, s.text = append(restart, id), s.text+fmt.Sprintf("%d has crashed; ", id)
		}
	}
	return s, func() {
		c.effects.Clear()
		close(released)
		c.Heal()
		for _, id := range restart {
			if c.pages[id] != nil {
				require.NoError(c.t, c.Crash(id))
			}
			require.NoError(c.t, c.Start(id))
			c.pages[id] = monitor.Handler(c.Server(id), monitor.Options{})
		}
	}
}

// scrape is what Prometheus would collect in one situation, and what it must conclude.
type scrape struct {
	situation
	metrics               []string // of each server; empty if it is down
	isHealthy, writesWork bool
}

// check compares every front end with real writes.
func (c *faultyShards) check(s situation) scrape {
	command := kv.Put([]byte("key"), []byte("value"))
	firstErr := c.write(c.Client(), command)
	var stopped []string
	for i := range faultyShardCount {
		if c.write(c.users.Shard(i), command) != nil {
			stopped = append(stopped, fmt.Sprintf("users/%d", i))
		}
	}
	want := health.LevelDegraded
	switch {
	case s.text == "":
		want = health.LevelOK
	case firstErr != nil: // Without a leader of group 1, a silent server may or may not be down.
		want = health.LevelUnknown
	case len(stopped) > 0:
		want = health.LevelDown
	}
	agrees := func(got health.Level) bool {
		return got == want || want == health.LevelUnknown && got == health.LevelDown
	}
	v := c.status()
	require.True(c.t, agrees(v.Level), "%sthe status is not %v: %s %v", s.text, want, v.Text, v.Notes)
	require.Equal(c.t, want == health.LevelOK, c.memberWait(false) == nil, s.text)
	result := scrape{situation: s, metrics: make([]string, len(c.IDs())), isHealthy: want == health.LevelOK, writesWork: want < health.LevelUnknown}
	for id := range c.pages {
		result.metrics[id-1] = c.get(id, "/metrics")
		level, text := c.page(id)
		if slices.Contains(s.isolated, id) {
			require.True(c.t, level == health.LevelUnknown || level == health.LevelDown && !result.writesWork, "%sserver %d: %s", s.text, id, text)
			continue
		}
		require.True(c.t, agrees(level), "%sthe page of server %d is not %v: %s", s.text, id, want, text)
		for i := range faultyShardCount {
			name := fmt.Sprintf("users/%d", i)
			require.Equal(c.t, slices.Contains(stopped, name), strings.Contains(text, name), "%s%s on server %d: %s", s.text, name, id, text)
		}
	}
	return result
}

func TestEveryFrontEndAgreesWithRealWrites(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	var scrapes []scrape
	bubble.Test(t, func(t *testing.T) {
		const calmTime = 12 * time.Second
		c := startFaultyShards(t, seed)
		for step := range 9 {
			s, repair := c.injectFaults(step%3 != 0, step%3 != 1)
			func() {
				defer repair()
				time.Sleep(calmTime)
				scrapes = append(scrapes, c.check(s))
			}()
			time.Sleep(calmTime)
		}
		scrapes = append(scrapes, c.check(situation{}))
	})
	t.Run("alerts", func(t *testing.T) { checkAlerts(t, scrapes) })
}

// checkAlerts runs the shipped alerts on each scrape, as if nothing changed for 12 minutes.
func checkAlerts(t *testing.T, scrapes []scrape) {
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("no promtool in PATH; install it (Debian: apt install prometheus)")
	}
	path, err := filepath.Abs("../../../../deploy/prometheus/alerts.yml")
	require.NoError(t, err)
	rules, err := os.ReadFile(path)
	require.NoError(t, err)
	text := fmt.Sprintf("rule_files: [%q]\nevaluation_interval: 2m\ntests:\n", path)
	for _, s := range scrapes {
		text += fmt.Sprintf("- name: %q\n  interval: 2m\n  input_series:\n", s.text)
		for i, metrics := range s.metrics {
			text += fmt.Sprintf("  - {series: 'up{job=\"oarlock\", instance=\"%d\"}', values: %d+0x6}\n", i, min(len(metrics), 1))
			for line := range strings.Lines(metrics) {
				name, rest, _ := strings.Cut(line, "{")
				labels, value, _ := strings.Cut(strings.TrimSpace(rest), "} ")
				// The clock of promtool begins in 1970, so times are left out.
				if strings.HasPrefix(name, "oarlock_") && strings.Contains(string(rules), name) && !strings.Contains(name, "timestamp") {
					text += fmt.Sprintf("  - {series: '%s{job=\"oarlock\", %s}', values: '%s'}\n", name, labels, strings.Repeat(value+" ", 7))
				}
			}
		}
		text += "  promql_expr_test:\n"
		expect := func(selector string, fires bool) {
			text += fmt.Sprintf("  - {expr: '(count(ALERTS{alertstate=\"firing\", %s}) > bool 0) or vector(0)', eval_time: 12m, "+
				"exp_samples: [{labels: '{}', value: %d}]}\n", selector, map[bool]int{true: 1}[fires])
		}
		expect(`severity!=""`, !s.isHealthy)
		if s.writesWork {
			expect(`alertname=~"OarlockClusterStopped|OarlockNoLeader"`, false)
		} else {
			expect(`alertname=~"OarlockClusterStopped|OarlockNoLeader|OarlockShardsUnavailable"`, true)
		}
	}
	file := filepath.Join(t.TempDir(), "test.yml")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	output, err := exec.CommandContext(t.Context(), promtool, "test", "rules", file).CombinedOutput()
	require.NoError(t, err, "%s", output)
}

func TestGroupThatRejectsAllCommandsIsStoppedAndNotReady(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		type journal struct{ Writer raft.ServerID }
		modelOf := func(id raft.ServerID) *oarlock.Model[*journal, int, int] {
			return oarlock.NewModel(&journal{}, func(j *journal, _ oarlock.Entry, n int) (int, error) {
				j.Writer = id
				return n, nil
			})
		}
		f := newFrontEnds(t, servertest.Start(t, servertest.Options{
			FailuresExpected: true, Machine: func(id raft.ServerID) statemachine.StateMachine { return modelOf(id).New() },
		}))
		require.NoError(t, f.memberWait(false))
		_, written := modelOf(0).Propose(t.Context(), f.Client(), 1)
		_, checked := f.Client().Check(t.Context(), client.CheckNow)
		time.Sleep(5 * time.Second)
		_, err := modelOf(0).Propose(t.Context(), f.Client(), 2)
		require.ErrorContains(t, err, "no majority", "after %v", errors.Join(written, checked))

		const want = "3 of 3 servers up; the cluster is stopped, because its leader rejects all commands"
		require.Equal(t, want, f.status().Text)
		for _, id := range f.IDs() {
			level, text := f.page(id)
			require.Equal(t, health.LevelDown, level)
			require.Contains(t, text, want)
			require.ErrorContains(t, f.memberWait(false, id), "add --allow-rejecting")
		}
		require.NoError(t, f.memberWait(true))
	})
}
