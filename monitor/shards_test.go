package monitor_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

// shardCluster is a cluster in memory whose state machines panic at the command "panic" on the servers in broken.
type shardCluster struct {
	*servertest.Cluster
	t          *testing.T
	ctx        context.Context
	broken     sync.Map // of raft.ServerID
	noKinds    atomic.Bool
	noMachines atomic.Bool // the kind fails to create a state machine

	mu  sync.Mutex
	log bytes.Buffer
}

func (c *shardCluster) Write(line []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.Write(line)
}

func (c *shardCluster) logged() string {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.String()
}

type fragileStore struct {
	statemachine.StateMachine
	broken func() bool
}

func (s fragileStore) Apply(e statemachine.Entry) []byte {
	if string(e.Command) != "panic" {
		return s.StateMachine.Apply(e)
	}
	if s.broken() {
		panic("broken")
	}
	return nil
}

func startShardCluster(t *testing.T, servers int, seed uint64) *shardCluster {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	c := &shardCluster{t: t, ctx: ctx}
	machine := func(id raft.ServerID) statemachine.StateMachine {
		return fragileStore{kv.New(), func() bool { _, is := c.broken.Load(id); return is }}
	}
	c.Cluster = servertest.Start(t, servertest.Options{
		Servers: servers, Seed: seed, FailuresExpected: true, Machine: machine,
		Configure: func(_ raft.ServerID, o *server.Options) { o.Logger = slog.New(slog.NewTextHandler(c, nil)) },
		Kinds: func(id raft.ServerID) map[string]statemachine.Kind {
			if c.noKinds.Load() {
				return nil
			}
			return map[string]statemachine.Kind{"kv": {New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) {
				if c.noMachines.Load() {
					return nil, errors.New("no database")
				}
				return machine(id), nil
			}}}
		},
	})
	return c
}

func (c *shardCluster) create(name string, count int) *client.Shards {
	set, err := c.Client().CreateShards(c.ctx, name, client.ShardOptions{Kind: "kv", Count: count})
	require.NoError(c.t, err)
	return set
}

func (c *shardCluster) get(h http.Handler, path string, want int) string {
	c.t.Helper()
	code, body := sendRequest(h, http.MethodGet, path)
	require.Equal(c.t, want, code, body)
	return body
}

type shardMap struct {
	Stages  map[string]int
	Servers []struct {
		ID                raft.ServerID
		Replicas, Leaders int
		Marks             string
	}
	Parts, Shards, Problems []string
	UnknownLeaders          int `json:"unknown_leaders"`
}

// No server fails in this test, so every alarm is false. At the end, the replicas themselves say what the totals must be.
func TestShardsThatComeMoveAndGoRaiseNoAlarm(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	bubble.Test(t, func(t *testing.T) { churnShards(t, seed) })
}

func churnShards(t *testing.T, seed uint64) {
	c, random := startShardCluster(t, 4, seed), rand.New(rand.NewPCG(seed, 0))
	require.NoError(t, c.Network().SetFaults(memnet.Faults{DelayMax: 20 * time.Millisecond}))
	users := c.create("users", 6)
	require.NoError(t, c.Settle(c.ctx))
	all := handlers(c.Cluster)
	var work sync.WaitGroup
	for step := range 8 {
		state := health.Catalog(c.Server(1))
		r, to := state.Record(state.Set("users").Groups[random.IntN(6)]), raft.ServerID(1+random.IntN(4))
		commands := []catalog.Command{
			{Move: &catalog.Move{Group: r.ID, From: r.Wanted[0], To: 10 - r.Wanted[0] - r.Wanted[1] - r.Wanted[2]}},
			{Drain: &catalog.Drain{Server: to, Cancel: random.IntN(2) == 0}},
			{Create: &catalog.Create{Name: fmt.Sprint("set", step), Kind: "kv", Count: 3, Replicas: 3}},
		}
		if set := state.Sets[0]; set.Name != "users" {
			commands = append(commands, catalog.Command{Delete: &catalog.Delete{Name: set.Name, ID: set.ID}})
		}
		command := commands[random.IntN(len(commands))]
		work.Go(func() {
			if err := catalog.Do(c.ctx, c.Client().Group(catalog.Group), command); err != nil && !errors.Is(err, catalog.ErrPlacement) && !errors.Is(err, catalog.ErrNoSet) {
				t.Error(err)
			}
		})
		_, err := users.Shard(r.Shard).Propose(c.ctx, kv.Put([]byte("key"), []byte("value")))
		require.NoError(t, err)
		for range 20 {
			time.Sleep(time.Duration(random.IntN(20)) * time.Millisecond)
			for id := range all {
				require.Empty(t, health.Problems(c.Server(id).Status()))
			}
		}
		for _, h := range all {
			c.get(h, "/readyz", http.StatusOK)
			c.get(h, "/livez", http.StatusOK)
			require.Equal(t, "ok", getJSON[verdict](t, h, "/verdict").Level, getJSON[shardMap](t, h, "/shards").Problems)
		}
	}
	work.Wait()
	require.NoError(t, c.Settle(c.ctx))
	for line := range strings.Lines(c.logged()) {
		require.NotRegexp(t, `group=\d{13}`, strings.ReplaceAll(line, fmt.Sprint(catalog.Group), ""), "no line is about a shard")
	}
	time.Sleep(calmTime)
	view := getJSON[shardMap](t, all[1], "/shards")
	require.Empty(t, view.Problems)
	for _, row := range view.Servers {
		replicas, leaders := c.Server(row.ID).Status().Groups[2:], 0
		for _, g := range replicas {
			if g.Role == raft.RoleLeader {
				leaders++
			}
		}
		require.Equal(t, []int{len(replicas), leaders}, []int{row.Replicas, row.Leaders})
		require.Equal(t, []int{len(replicas) - leaders, leaders}, []int{strings.Count(row.Marks, "f"), strings.Count(row.Marks, "l")})
		text := c.get(all[row.ID], "/metrics", http.StatusOK)
		require.Contains(t, text, fmt.Sprintf(`oarlock_shard_replicas{kind="kv",server="%d",state="leader"} %d`+"\n", row.ID, leaders))
		require.Contains(t, text, fmt.Sprintf(`oarlock_shards{kind="kv",server="%d",state="settled"} %d`+"\n", row.ID, len(view.Shards)))
		require.Equal(t, 2, strings.Count(text, "\noarlock_term{"))
		require.Equal(t, 2+len(replicas), strings.Count(c.get(all[row.ID], "/metrics/shards", http.StatusOK), "\noarlock_term{"))
	}
}

func TestOneStoppedShardTakesNoServerOutOfService(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 3, 1)
		users := c.create("users", 3)
		require.NoError(t, c.Settle(c.ctx))
		c.broken.Store(raft.ServerID(1), true)
		c.broken.Store(raft.ServerID(2), true)
		short, cancel := context.WithTimeout(c.ctx, 3*time.Second)
		defer cancel()
		_, _ = users.Shard(1).Propose(short, []byte("panic")) // The outcome depends on which server leads.
		<-short.Done()
		// Server 3 must become ready after a restart too, although the shard cannot elect a leader.
		require.NoError(t, c.Stop(3))
		require.NoError(t, c.Start(3))
		time.Sleep(2 * time.Second)
		all := handlers(c.Cluster)
		require.Contains(t, c.get(all[3], "/readyz", http.StatusServiceUnavailable), "knows no leader")
		for id, h := range all {
			require.NoError(t, health.WaitReady(c.ctx, c.Server(id), 0))
			c.get(h, "/readyz", http.StatusOK)
			c.get(h, "/livez", http.StatusOK)
		}
		var stopped int
		for id := raft.ServerID(1); id <= 2; id++ {
			if problems := health.Problems(c.Server(id).Status()); len(problems) > 0 {
				stopped++
				require.Len(t, problems, 1)
				require.Regexp(t, "restart this server.*broken", problems[0])
				kinds := c.Server(id).Status().Kinds
				require.Equal(t, wire.KindShardsStopped, kinds.Of(problems[0]))
				require.Contains(t, c.get(all[id], "/metrics", http.StatusOK), fmt.Sprintf(`server="%d",state="stopped"} 1`, id))
			}
		}
		require.Equal(t, 2, stopped)
		for _, h := range all {
			require.Equal(t, "1 of 3 shards are stopped", getJSON[verdict](t, h, "/verdict").Text)
			view := getJSON[shardMap](t, h, "/shards")
			require.Regexp(t, `^users/1: stopped: no leader; server 1 has stopped; server 2 has stopped$`, view.Problems[0])
			require.Equal(t, "ppn", view.Servers[0].Marks[1:2]+view.Servers[1].Marks[1:2]+view.Servers[2].Marks[1:2])
		}
	})
}

func TestServerWithShardsStopsWithItsDefaultGroup(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 1, 1)
		c.create("users", 2)
		h := monitor.Handler(c.Server(1), monitor.Options{})
		c.broken.Store(raft.ServerID(1), true)
		_, err := c.Server(1).Propose(c.ctx, raft.DefaultGroup, []byte("panic"))
		require.Error(t, err)
		select {
		case <-c.Server(1).Done():
		case <-c.ctx.Done():
			t.Fatal("the server is not done")
		}
		require.Contains(t, c.get(h, "/livez", http.StatusServiceUnavailable), "stopped: ")
	})
}

func TestServerIsNotReadyUntilItHasOpenedItsShards(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 1, 1)
		c.create("users", 2)
		require.NoError(t, c.Stop(1))
		c.noKinds.Store(true)
		require.NoError(t, c.Start(1))
		time.Sleep(time.Minute)
		require.Contains(t, c.get(monitor.Handler(c.Server(1), monitor.Options{}), "/readyz", http.StatusServiceUnavailable), "is not open")
		problems := health.Problems(c.Server(1).Status())
		require.Len(t, problems, 1)
		require.Contains(t, problems[0], "has not registered")
	})
}

func TestProblemOfAShardThatCannotBeOpenedHasItsKindInEitherRelease(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 1, 1)
		c.create("users", 1)
		groups := c.Server(1).Status().Groups
		want := wire.KindCannotOpen(groups[len(groups)-1].Group)
		require.NoError(t, c.Stop(1))
		c.noMachines.Store(true)
		require.NoError(t, c.Start(1))
		time.Sleep(time.Minute)
		status := c.Server(1).Status()
		require.Len(t, status.Troubles, 1)
		require.Equal(t, want, status.Kinds.Of(status.Troubles[0]))
		previous := wire.ClientStatus{Troubles: status.Troubles}
		previous.InferKinds()
		require.Equal(t, status.Kinds, previous.Kinds)
	})
}

func TestUnknownShardIsReportedAndAnErasedOneIsNot(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 2, 1)
		c.create("users", 1)
		const unknown, erased = catalog.Group + 1000, catalog.Group + 1001
		open := func(on raft.ServerID, id raft.GroupID, founders ...raft.ServerID) {
			o := server.GroupOptions{ID: id, StateMachine: kv.New(), ElectionTimeoutMin: time.Hour, ElectionTimeoutMax: 2 * time.Hour}
			for _, f := range founders {
				o.Founders = append(o.Founders, raft.Member{ID: f, Address: memnet.Address(f)})
			}
			require.NoError(t, internals.Of(c.Server(on)).Open(o, []byte("label")))
		}
		open(1, unknown, 1)
		open(1, erased, 1, 2, 3) // It stores its part of the bootstrap, and never learns of a commit.
		time.Sleep(time.Second)
		require.NoError(t, internals.Of(c.Server(1)).Erase(c.ctx, erased, wire.Position{Term: 1, Index: 1}))
		require.NoError(t, c.Stop(1))
		require.NoError(t, c.Start(1))
		require.NoError(t, health.WaitReady(c.ctx, c.Server(1), 0))
		time.Sleep(5 * time.Second)
		st := c.Server(1).Status()
		require.Equal(t, []raft.GroupID{unknown}, st.UnopenedGroups)
		require.Len(t, health.Problems(st), 1)
		require.Contains(t, health.Problems(st)[0], fmt.Sprintf("groups [%d], which the catalog does not know", unknown))
	})
}

func TestMapAndLogOfManyShardsStayBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 1, 1)
		c.create("users", 300)
		h := monitor.Handler(c.Server(1), monitor.Options{})
		first, second := getJSON[shardMap](t, h, "/shards"), getJSON[shardMap](t, h, "/shards?part=7")
		require.Equal(t, []string{"users/0 to users/255", "users/256 to users/299"}, first.Parts)
		require.Len(t, first.Shards, 256)
		require.Equal(t, strings.Repeat("l", 44), second.Servers[0].Marks)
		require.Len(t, getJSON[struct{ Groups []any }](t, h, "/status?brief").Groups, 1)
		c.get(h, "/readyz", http.StatusOK)
		for _, g := range c.Server(1).Status().Groups[2:] {
			require.Zero(t, g.Reads)
		}
		require.Less(t, strings.Count(c.logged(), "\n"), 50)
	})
}

func TestOldestBackupCoversEveryShardAndSurvivesAMove(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 4, 1)
		c.create("users", 1)
		require.NoError(t, c.Settle(c.ctx))
		r := health.Catalog(c.Server(1)).Groups[0]
		serversWithoutBackup := func() (count int) {
			require.NoError(t, c.Settle(c.ctx))
			time.Sleep(time.Second)
			for _, id := range c.IDs() {
				text := strings.Join(metricLines(t, c.Server(id)), "\n")
				count += strings.Count(text, fmt.Sprintf(`oarlock_oldest_backup_timestamp_seconds{server="%d"} 0`, id))
			}
			return count
		}
		for i, group := range []raft.GroupID{raft.DefaultGroup, catalog.Group, r.ID} {
			info, err := c.Client().Group(group).Backup(c.ctx, io.Discard, client.BackupOptions{})
			require.NoError(t, err)
			require.NoError(t, c.Client().Group(group).RecordBackup(c.ctx, info))
			require.Equal(t, []int{4, 3, 0}[i], serversWithoutBackup())
		}
		move := catalog.Move{Group: r.ID, From: r.Wanted[1], To: 10 - r.Wanted[0] - r.Wanted[1] - r.Wanted[2]}
		require.NoError(t, catalog.Do(c.ctx, c.Client().Group(catalog.Group), catalog.Command{Move: &move}))
		require.Zero(t, serversWithoutBackup())
	})
}

func TestPageAccountsForTheWorkAndTheLeaderOfEveryShard(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 4, 1)
		users := c.create("users", 12)
		require.NoError(t, c.Settle(c.ctx))
		all := handlers(c.Cluster)
		for i := range 10 {
			_, err := users.Shard(i).Propose(c.ctx, kv.Put([]byte("key"), nil))
			require.NoError(t, err)
		}
		time.Sleep(calmTime)
		rate := 0.0
		for _, h := range all {
			rate += getJSON[[]struct{ Throughput map[string]float64 }](t, h, "/samples?group=1")[0].Throughput["commands"]
		}
		require.InDelta(t, 6, rate, 0.1, "three replicas execute ten commands in five seconds")

		require.NoError(t, c.Crash(4))
		time.Sleep(30 * time.Second)
		for id := raft.ServerID(1); id < 4; id++ {
			view := getJSON[shardMap](t, all[id], "/shards")
			leaders := view.UnknownLeaders
			for _, row := range view.Servers {
				leaders += row.Leaders
			}
			require.Equal(t, 12, leaders)
		}
	})
}

// Each server has more replicas than one response holds.
func TestSurveyOfManyShardsFindsEveryLeaderAndWakesNone(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		const count = 300
		c := startShardCluster(t, 3, 1)
		c.create("users", count)
		require.NoError(t, c.Settle(c.ctx))
		h := monitor.Handler(c.Server(1), monitor.Options{})
		time.Sleep(2 * calmTime)
		require.Equal(t, "ok", getJSON[verdict](t, h, "/verdict").Level)
		for _, row := range getJSON[shardMap](t, h, "/shards").Servers {
			leaders := 0
			for _, g := range c.Server(row.ID).Status().Groups[2:] {
				require.True(t, g.Quiet)
				if g.Role == raft.RoleLeader {
					leaders++
				}
			}
			require.Equal(t, []int{count, leaders}, []int{row.Replicas, row.Leaders})
		}
	})
}
