package oarlock_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/sharedport"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

// restoreAndJoin starts server 1 from a backup, and lets server 2 join it.
func restoreAndJoin(ctx context.Context, t *testing.T, file string, machine func() oarlock.StateMachine) []*oarlock.Node {
	dir := t.TempDir()
	first := testOptions(t, dir, 1, freeAddress(t), machine())
	first.Settings["limits.result_bytes_max"] = "1 KiB"
	one, err := oarlock.Restore(first, file)
	require.NoError(t, err)
	closeAtCleanup(t, one)
	two, err := oarlock.Join(ctx, testOptions(t, dir, 2, freeAddress(t), machine()), first.Address)
	require.NoError(t, err)
	closeAtCleanup(t, two)
	return []*oarlock.Node{one, two}
}

type movedShop struct {
	Stock      map[string]int
	Migrations []int
}

func movedShopModel(highest int) *oarlock.Model[*movedShop, string, uint64] {
	m := oarlock.NewModel(&movedShop{Stock: map[string]int{}}, func(s *movedShop, e oarlock.Entry, item string) (uint64, error) {
		s.Stock[item]--
		return e.Index, nil
	}).Named("shop")
	for v := 2; v <= highest; v++ {
		m.Version(uint64(v), func(s *movedShop, _ oarlock.Entry) error { s.Migrations = append(s.Migrations, v); return nil }, nil)
	}
	return m
}

func TestNodeRefusesAFilledModelBeforeItCreatesAStore(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	o := testOptions(t, dir, 1, freeAddress(t), movedShopModel(2).NewWith(func(s *movedShop) { s.Stock["oar"] = 5 }))
	for name, start := range map[string]func() (*oarlock.Node, error){
		"Create":  func() (*oarlock.Node, error) { return oarlock.Create(o) },
		"Start":   func() (*oarlock.Node, error) { return oarlock.Start(o) },
		"Join":    func() (*oarlock.Node, error) { return oarlock.Join(testcluster.Context(t), o, freeAddress(t)) },
		"Restore": func() (*oarlock.Node, error) { return oarlock.Restore(o, "shop.backup") },
	} {
		_, err := start()
		require.ErrorIs(t, err, statemachine.ErrFilled, name)
		require.ErrorContains(t, err, "BackupMachine", name)
		require.NoDirExists(t, dir, name)
	}
}

func TestClusterContinuesFromTheBackupOfAModel(t *testing.T) {
	t.Parallel()
	t.Run("default level", func(t *testing.T) { continueFromTheBackupOfAModel(t, 0) })
	t.Run("level 2", func(t *testing.T) { continueFromTheBackupOfAModel(t, 2) })
}

func continueFromTheBackupOfAModel(t *testing.T, levelOption uint64) {
	t.Parallel()
	ctx, file := testcluster.Context(t), filepath.Join(t.TempDir(), "shop.backup")
	const index = 1 << 51 // beyond the number that a restore takes from the clock
	filled := movedShopModel(2).NewWith(func(s *movedShop) { s.Stock["oar"] = 5 })
	_, err := oarlock.BackupMachine(ctx, file, filled, oarlock.MachineBackupOptions{Version: 1})
	require.ErrorContains(t, err, "highest version")
	info, err := oarlock.BackupMachine(ctx, file, filled, oarlock.MachineBackupOptions{Index: index, Level: levelOption})
	require.NoError(t, err)
	require.Equal(t, "shop", info.Application)

	_, err = oarlock.Restore(testOptions(t, t.TempDir(), 1, freeAddress(t), wordsModel().Named("words").New()), file)
	require.ErrorContains(t, err, `"shop"`)

	m := movedShopModel(3)
	nodes := restoreAndJoin(ctx, t, file, m.New)
	for _, n := range nodes {
		at, err := m.Propose(ctx, n, "oar")
		require.NoError(t, err)
		require.Greater(t, at, uint64(index))
	}
	expect := func(want movedShop) {
		for _, n := range nodes {
			require.NoError(t, m.Read(ctx, n, func(s *movedShop) { require.Equal(t, want, *s) }))
		}
	}
	expect(movedShop{map[string]int{"oar": 3}, []int{2, 3}})
	check, err := nodes[1].Verify(ctx)
	require.NoError(t, err)
	require.True(t, check.Agrees())
	upgrade, err := nodes[1].Upgrade(ctx, oarlock.UpgradeShow)
	require.NoError(t, err)
	require.EqualValues(t, wire.LevelMax, upgrade.Level)

	// Such a backup also replaces the state of a running cluster. A machine that was never used has run its migrations
	// too.
	empty := filepath.Join(t.TempDir(), "empty.backup")
	_, err = oarlock.BackupMachine(ctx, empty, m.New(), oarlock.MachineBackupOptions{})
	require.NoError(t, err)
	require.NoError(t, nodes[0].Rollback(ctx, empty, oarlock.RollbackOptions{OtherCluster: true}))
	expect(movedShop{map[string]int{}, []int{2, 3}})
}

func TestClusterContinuesFromTheBackupOfADurableMachine(t *testing.T) {
	t.Parallel()
	ctx, file := testcluster.Context(t), filepath.Join(t.TempDir(), "durable.backup")
	var last *pebblestate.Machine
	open := func() oarlock.StateMachine {
		m, err := pebblestate.Open(t.TempDir(), pebblestate.Options{
			Name: "durable", CacheBytes: 1 << 20,
			Apply: func(tx *pebblestate.Tx, e oarlock.Entry) []byte { tx.Set([]byte("new"), e.Command); return e.Command },
			Query: func(v *pebblestate.View, key []byte) ([]byte, error) {
				value, _ := v.Get(key)
				return bytes.Clone(value), nil
			},
		})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, m.Close()) })
		last = m
		return m
	}
	open()
	require.NoError(t, last.Fill(func(tx *pebblestate.Tx) error { tx.Set([]byte("old"), []byte("data")); return nil }))
	_, err := oarlock.BackupMachine(ctx, file, last, oarlock.MachineBackupOptions{})
	require.NoError(t, err)
	nodes := restoreAndJoin(ctx, t, file, open)
	_, err = nodes[1].Propose(ctx, make([]byte, 2000))
	require.ErrorContains(t, err, "too large", "the limits come from the new cluster's configuration")
	for _, n := range nodes {
		value, err := n.Query(ctx, []byte("old"))
		require.NoError(t, err)
		require.Equal(t, "data", string(value))
	}

	// The storage of a stopped server brings its index and its cluster time along.
	applied := nodes[1].Status().Applied
	require.NoError(t, nodes[1].Close())
	info, err := oarlock.BackupMachine(ctx, file+"2", last, oarlock.MachineBackupOptions{Level: 2}) // The stored level wins.
	require.NoError(t, err)
	require.GreaterOrEqual(t, uint64(info.Last), applied)
	require.Positive(t, info.Snapshot.Time)
}

// writingMachine is a counter whose snapshot is a function.
type writingMachine struct {
	counter
	write  func(io.Writer) error
	closed int
}

func (m *writingMachine) Snapshot() (statemachine.Snapshot, error) { return m, nil }
func (m *writingMachine) WriteTo(w io.Writer) (int64, error)       { return 0, m.write(w) }
func (m *writingMachine) Close() error                             { m.closed++; return nil }

func TestFailedBackupOfAMachineLeavesNoFile(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "state.backup")
	ctx, cancel := context.WithCancel(context.Background())
	for want, end := range map[string]func(io.Writer) error{
		"the database is gone": func(io.Writer) error { return errors.New("the database is gone") },
		"a bug in WriteTo":     func(io.Writer) error { panic("a bug in WriteTo") },
	} {
		m := &writingMachine{write: func(w io.Writer) error { _, _ = w.Write(make([]byte, 1<<20)); return end(w) }}
		_, err := oarlock.BackupMachine(ctx, file, m, oarlock.MachineBackupOptions{})
		require.ErrorContains(t, err, want)
		require.Equal(t, 1, m.closed)
	}
	for want, o := range map[string]oarlock.MachineBackupOptions{
		"too high": {Index: 1 << 52}, "only version 1": {Version: 2}, "lower the level": {Level: wire.LevelMax + 1},
	} {
		_, err := oarlock.BackupMachine(ctx, file, &counter{}, o)
		require.ErrorContains(t, err, want)
	}
	_, err := oarlock.BackupMachine(ctx, file, &writingMachine{write: func(io.Writer) error { cancel(); return nil }}, oarlock.MachineBackupOptions{})
	require.ErrorIs(t, err, context.Canceled)
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)

	_, err = oarlock.BackupMachine(context.Background(), file, &counter{}, oarlock.MachineBackupOptions{})
	require.NoError(t, err)
	_, err = oarlock.BackupMachine(context.Background(), file, &counter{}, oarlock.MachineBackupOptions{})
	require.ErrorIs(t, err, backup.ErrExists)
}

// sharedServer is a node and an HTTP server on one port. The port outlives the node.
type sharedServer struct {
	options oarlock.Options
	node    *oarlock.Node
	profile oarlock.Profile // what the server has last announced
}

// sharedCluster is three servers that reach each other only through Options.Dial.
type sharedCluster struct {
	t       *testing.T
	ctx     context.Context
	ports   map[string]string
	servers []*sharedServer
	writes  int
	changes int
}

func newSharedCluster(t *testing.T) *sharedCluster {
	c := &sharedCluster{t: t, ctx: testcluster.Context(t), ports: map[string]string{}}
	for id := oarlock.ServerID(1); id <= 3; id++ {
		port := testcluster.Listen(t)
		forNode, forHTTP := sharedport.Split(port)
		web := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, id) })}
		go web.Serve(forHTTP)
		s := &sharedServer{options: testOptions(t, t.TempDir(), id, "", nil)}
		s.options.Address, s.options.Listener = c.unservedAddress(port.Addr().String()), forNode
		s.options.Settings = map[string]string{"log.repair": "true", "log.segment_bytes": "64 KiB"}
		s.options.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", c.ports[address])
		}
		c.servers = append(c.servers, s)
		t.Cleanup(func() {
			if s.node != nil {
				require.NoError(t, s.node.Close())
			}
			require.NoError(t, errors.Join(web.Close(), forNode.Close()))
		})
	}
	for _, s := range c.servers {
		c.start(s, c.newProfile(s))
	}
	return c
}

// unservedAddress returns an address that only the cluster's dial function translates to port. The test holds it open
// and accepts nothing there, so a connection that bypasses Options.Dial gets no answer.
func (c *sharedCluster) unservedAddress(port string) string {
	held := testcluster.Listen(c.t)
	c.ports[held.Addr().String()] = port
	return held.Addr().String()
}

func (c *sharedCluster) newProfile(s *sharedServer) oarlock.Profile {
	c.changes++
	// The names get lower, so that only the revision can make a new profile win.
	return oarlock.Profile{Name: fmt.Sprint("name-", 999-c.changes), Tags: map[string]string{"api": c.ports[s.options.Address]}}
}

// start starts a server. A zero profile stands for options that have none.
func (c *sharedCluster) start(s *sharedServer, p oarlock.Profile) {
	o := s.options
	o.Machine, o.Name, o.Tags = (&counter{}), p.Name, p.Tags
	if p.Name != "" {
		s.profile = p.Clone()
	}
	var others []string
	for _, other := range c.servers {
		if other.node != nil {
			others = append(others, other.options.Address)
		}
	}
	var err error
	if others == nil {
		s.node, err = oarlock.Create(o)
	} else {
		s.node, err = oarlock.Join(c.ctx, o, others...)
	}
	require.NoError(c.t, err)
}

func (c *sharedCluster) stop(s *sharedServer) {
	require.NoError(c.t, s.node.Close())
	s.node = nil
}

// verify writes through each running node, and compares what it and its client know with the servers' own profiles.
func (c *sharedCluster) verify() {
	want := map[oarlock.ServerID]oarlock.Profile{}
	for _, s := range c.servers {
		want[s.options.ID] = s.profile
	}
	equal := func(got map[oarlock.ServerID]oarlock.Profile) bool {
		return maps.EqualFunc(want, got, func(a, b oarlock.Profile) bool { return a.Name == b.Name && maps.Equal(a.Tags, b.Tags) })
	}
	for _, s := range c.servers {
		if s.node == nil {
			continue
		}
		result, err := s.node.Propose(c.ctx, nil)
		c.writes++
		require.NoError(c.t, err)
		require.Equal(c.t, strconv.Itoa(c.writes), string(result))
		require.Eventually(c.t, func() bool {
			remote, err := s.node.Client().Status(c.ctx)
			return err == nil && equal(remote.Profiles) && equal(s.node.Status().Profiles)
		}, testTimeout, 10*time.Millisecond, "server %d", s.options.ID)
		response, err := http.Get("http://" + c.ports[s.options.Address])
		require.NoError(c.t, err)
		body, err := io.ReadAll(response.Body)
		require.NoError(c.t, errors.Join(err, response.Body.Close()))
		require.Equal(c.t, fmt.Sprint(s.options.ID), string(body))
	}
}

func TestSharedPortsAndProfilesSurviveARandomLifecycle(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	seed := testcluster.Seed(t)
	random, c := rand.New(rand.NewPCG(seed, 0)), newSharedCluster(t)
	steps := []func(s *sharedServer){
		func(s *sharedServer) { c.verify(); c.start(s, oarlock.Profile{}) },
		func(s *sharedServer) { c.start(s, c.newProfile(s)) },
		func(s *sharedServer) {
			c.start(s, oarlock.Profile{Name: c.newProfile(s).Name, Tags: map[string]string{}})
		},
		func(s *sharedServer) { // The server no longer knows the revision of its own profile.
			records, _ := filepath.Glob(filepath.Join(s.options.Dir, "snapshots", "*", "profiles-*"))
			require.NotEmpty(t, records)
			for _, record := range records {
				require.NoError(t, os.WriteFile(record, []byte("damaged"), 0o600))
			}
			c.start(s, c.newProfile(s))
		},
		func(s *sharedServer) {
			require.NoError(t, os.RemoveAll(s.options.Dir))
			s.options.ReplaceDisk = true
			c.start(s, c.newProfile(s))
		},
		func(s *sharedServer) { // The repair opens the server with a new store.
			require.NoError(t, os.WriteFile(filepath.Join(s.options.Dir, "log", "identity"), []byte("damaged\n"), 0o600))
			c.start(s, oarlock.Profile{})
			require.Eventually(t, func() bool {
				_, pending := os.Stat(filepath.Join(s.options.Dir, "repair"))
				return pending != nil
			}, testTimeout, 10*time.Millisecond)
		},
	}
	for _, step := range random.Perm(len(steps)) {
		c.verify()
		s := c.servers[random.IntN(3)]
		t.Logf("step %d on server %d", step, s.options.ID)
		require.NoError(t, s.node.WaitReady(c.ctx))
		// A repair needs the addresses of the members that have joined later, which a node saves in the background.
		require.Eventually(t, func() bool {
			saved, _ := os.ReadFile(filepath.Join(s.options.Dir, "peers"))
			listed, _ := os.ReadFile(filepath.Join(s.options.Dir, "cluster.toml"))
			return strings.Contains(string(saved)+string(listed), c.servers[2].options.Address)
		}, testTimeout, 10*time.Millisecond)
		c.stop(s)
		steps[step](s)
	}
	c.verify()

	// A server that starts alone knows the others from its disk.
	want := c.servers[0].node.Status().Profiles
	for _, s := range c.servers {
		c.stop(s)
	}
	s := c.servers[0]
	s.options.Machine = &counter{}
	var err error
	s.node, err = oarlock.Start(s.options)
	require.NoError(t, err)
	require.Equal(t, want, s.node.Status().Profiles)
}

// watchedListener reports whether it was closed.
type watchedListener struct {
	net.Listener
	closed atomic.Bool
}

func (l *watchedListener) Close() error { l.closed.Store(true); return l.Listener.Close() }

func TestStatusOfANodeSaysWhatTheLossOfItsZoneWouldStop(t *testing.T) {
	t.Parallel()
	o := testOptions(t, t.TempDir(), 1, freeAddress(t), &counter{})
	o.Tags = map[string]string{"zone": "east"}
	n, err := oarlock.Create(o)
	require.NoError(t, err)
	closeAtCleanup(t, n)
	require.NoError(t, n.WaitReady(testcluster.Context(t)))
	require.Equal(t, "[{east [1] [1] 0}]", fmt.Sprint(n.Status().Zones))
}

func TestMistakesWithAListenerOrAProfileAreReported(t *testing.T) {
	t.Parallel()
	listener := &watchedListener{Listener: testcluster.Listen(t)}
	o := testOptions(t, t.TempDir(), 1, listener.Addr().String(), &counter{})
	for want, change := range map[string]func(*oarlock.Options){
		"but there is no TLS":  func(o *oarlock.Options) { o.Listener = sharedport.NewInbox(&net.TCPAddr{IP: net.IPv4zero, Port: 1}) },
		"the maximum is 1024":  func(o *oarlock.Options) { o.Name = strings.Repeat("n", 1025) },
		"control characters":   func(o *oarlock.Options) { o.Tags = map[string]string{"api": "\x1b[2J"} },
		`the key "a b" of a t`: func(o *oarlock.Options) { o.Tags = map[string]string{"a b": "c"} },
	} {
		wrong := o
		change(&wrong)
		_, err := oarlock.Create(wrong)
		require.ErrorContains(t, err, want)
		require.NoDirExists(t, o.Dir)
	}
	o.Listener = listener
	_, err := oarlock.Start(o)
	require.ErrorIs(t, err, oarlock.ErrNoStore)
	n, err := oarlock.Create(o)
	require.NoError(t, err)
	closeAtCleanup(t, n)

	second := testOptions(t, t.TempDir(), 2, freeAddress(t), &counter{})
	second.Listener = listener
	_, err = oarlock.Create(second)
	require.ErrorContains(t, err, "another node uses Options.Listener")
	require.False(t, listener.closed.Load())

	require.NoError(t, listener.Close())
	require.Eventually(t, func() bool {
		return strings.Contains(strings.Join(n.Status().Problems, ""), "accepts no connections any more")
	}, testTimeout, 10*time.Millisecond)
}

// typedWithoutSnapshot is a model that takes no snapshot when it closes, as after a crash.
type typedWithoutSnapshot struct {
	oarlock.StateMachine
	statemachine.Typed
}

func TestDurableMachineRefusesTheLogOfAModel(t *testing.T) {
	t.Parallel()
	ctx, m := testcluster.Context(t), movedShopModel(1)
	model := m.New()
	o := testOptions(t, t.TempDir(), 1, freeAddress(t), typedWithoutSnapshot{model, model.(statemachine.Typed)})
	first, err := oarlock.Create(o)
	require.NoError(t, err)
	_, err = m.Propose(ctx, first, "oar")
	require.NoError(t, err)
	require.NoError(t, first.Close())

	var applied atomic.Bool
	durable, err := pebblestate.Open(t.TempDir(), pebblestate.Options{
		Name: "shop", CacheBytes: 1 << 20,
		Apply: func(*pebblestate.Tx, oarlock.Entry) []byte { applied.Store(true); return nil },
		Query: func(*pebblestate.View, []byte) ([]byte, error) { return nil, nil },
	})
	require.NoError(t, err)
	o.Machine = durable
	second, err := oarlock.Start(o)
	if err == nil {
		_, err = second.Query(ctx, nil)
		err = errors.Join(err, second.Close())
	}
	require.NoError(t, durable.Close())
	require.False(t, applied.Load(), "the model's command has reached Apply")
	require.ErrorContains(t, err, "a model or a replicated class")

	o.Machine = m.New()
	third, err := oarlock.Start(o)
	require.NoError(t, err)
	closeAtCleanup(t, third)
	require.NoError(t, m.Read(ctx, third, func(s *movedShop) { require.Equal(t, -1, s.Stock["oar"]) }))
}
