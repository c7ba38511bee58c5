package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/datadir"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// shardsDrillVariable sets the duration of TestDrillWithShards.
const shardsDrillVariable = "OARLOCK_DRILL_SHARDS"

// This is the drill for a cluster with shards. Group 1 and each shard have a ledger, to which the drill appends unique
// words. Without the variable, it runs only the commands that the tests of the root package cannot.
func TestDrillWithShards(t *testing.T) {
	t.Parallel()
	seed := seedFrom(t, drillSeedVariable)
	operations := map[string]func(*shardsDrill){
		"rollback": (*shardsDrill).rollBack, "restore": (*shardsDrill).restore, "until": (*shardsDrill).restoreEarlier,
		"recover": (*shardsDrill).recoverCluster, "shard": (*shardsDrill).recoverShards, "repair": (*shardsDrill).repair,
		"archive": (*shardsDrill).archive,
	}
	names := slices.Sorted(maps.Keys(operations))
	if only := os.Getenv("OARLOCK_DRILL_ONLY"); only != "" {
		names = strings.Split(only, ",")
	}
	duration, _ := time.ParseDuration(os.Getenv(shardsDrillVariable))
	if duration <= 0 {
		d := newShardsDrill(t, seed, 1, 2, false)
		d.run((*shardsDrill).restoreEarlier)
		d.run((*shardsDrill).archive)
		d.run((*shardsDrill).restoreWithoutAShard)
		return
	}
	for began, part := time.Now(), uint64(0); time.Since(began) < duration && !t.Failed(); part++ {
		t.Run(fmt.Sprint(part), func(t *testing.T) {
			n := int((seed + part) % 60)
			d := newShardsDrill(t, seed+part, 4+n%3, 4+n%5, n%4 == 3)
			for _, i := range d.random.Perm(len(names)) {
				if time.Since(began) < duration {
					t.Logf("%v: %s, on %d servers", time.Since(began).Round(time.Second), names[i], len(d.conf.Members))
					d.run(operations[names[i]])
				}
			}
		})
	}
}

// ledgerID names a shard, or group 1 if it is zero.
type ledgerID struct {
	set   string
	shard int
}

type shardLedgers map[ledgerID]string

// shardedCluster is a cluster of `oarlock node` processes, with a client.
type shardedCluster struct {
	*testCluster
	client *client.Client
}

type shardsDrill struct {
	shardedCluster // a restore replaces it
	random         *rand.Rand
	onDisk         bool
	ids            []ledgerID
	ballast        ackedWrites // makes the first shard too large for the client's buffer

	mu    sync.Mutex
	acked shardLedgers
	words int
}

func newShardsDrill(t *testing.T, seed uint64, servers, shards int, onDisk bool) *shardsDrill {
	d := &shardsDrill{random: rand.New(rand.NewPCG(seed, 0)), onDisk: onDisk, ids: []ledgerID{{}}, acked: shardLedgers{}, ballast: ackedWrites{}}
	d.testCluster = startedCluster(t, servers, d.configure)
	d.client = d.connect()
	d.createSet("users", shards)
	d.createSet("orders", 1+shards/4)
	d.write(d.clientOf(ledgerID{"users", 0}), d.ballast, "ballast", 7, 500<<10)
	return d
}

func (d *shardsDrill) configure(c *config.Config) {
	if d.onDisk {
		c.KV.Storage = config.KVDisk
	}
}

func (d *shardsDrill) createSet(name string, count int) {
	d.createKeyValueShards(name, count)
	for shard := range count {
		d.ids = append(d.ids, ledgerID{name, shard})
	}
}

func (c shardedCluster) limited() context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), testTimeout)
	c.t.Cleanup(cancel)
	return ctx
}

func (c shardedCluster) catalog() *catalog.State {
	state, err := catalog.Load(c.limited(), c.client.Group(catalog.Group))
	require.NoError(c.t, err)
	return state
}

func (c shardedCluster) groupOf(id ledgerID) raft.GroupID {
	if id.set == "" {
		return raft.DefaultGroup
	}
	return c.catalog().Set(id.set).Groups[id.shard]
}

func (c shardedCluster) clientOf(id ledgerID) *client.Client {
	if id.set == "" {
		return c.client
	}
	set, err := c.client.Shards(c.limited(), id.set)
	require.NoError(c.t, err)
	return set.Shard(id.shard)
}

// reconnect drops the sessions, which a rollback and a recovery close.
func (c *shardedCluster) reconnect() {
	require.NoError(c.t, c.client.Close())
	c.client = c.connect()
}

// settle waits until nothing moves, and every server has caught up.
func (c shardedCluster) settle() {
	eventually(c.t, "the catalog has reached all servers", func() error {
		if slices.ContainsFunc(c.catalog().Servers, func(s catalog.Server) bool { return s.Down || !s.Registered }) {
			return fmt.Errorf("it has %+v", c.catalog().Servers)
		}
		return nil
	})
	require.NoError(c.t, c.client.Balance(c.limited(), client.BalanceOptions{}))
	if len(c.conf.Members) > 2 {
		oarlock(c.t, "member", "wait", c.path).succeeds(c.t)
	}
}

func (d *shardsDrill) run(operation func(*shardsDrill)) {
	d.append()
	operation(d)
	d.check()
	d.append()
	d.check()
}

func (d *shardsDrill) check() {
	d.t.Helper()
	require.Equal(d.t, d.acked, d.read(d.shardedCluster, d.ids))
	d.requireKept(d.clientOf(ledgerID{"users", 0}), d.ballast)
}

func (d *shardsDrill) append() { d.appender()() }

// appender returns a function that adds one word to each ledger. That function may run on any goroutine.
func (d *shardsDrill) appender() func() {
	clients := make(map[ledgerID]*client.Client)
	for _, id := range d.ids {
		clients[id] = d.clientOf(id)
	}
	return func() {
		ctx, cancel := context.WithTimeout(d.t.Context(), testTimeout)
		defer cancel()
		var writers sync.WaitGroup
		for id, c := range clients {
			d.words++
			word := fmt.Sprintf("%s%d:%d ", id.set, id.shard, d.words)
			writers.Go(func() {
				if _, err := c.Propose(ctx, kv.Append([]byte("ledger"), []byte(word))); err != nil {
					d.t.Errorf("appending to %v: %v", id, err)
				}
				d.mu.Lock()
				defer d.mu.Unlock()
				d.acked[id] += word
			})
		}
		writers.Wait()
	}
}

func (d *shardsDrill) read(c shardedCluster, ids []ledgerID) shardLedgers {
	found := shardLedgers{}
	for _, id := range ids {
		result, err := c.clientOf(id).Query(c.limited(), kv.Get([]byte("ledger")))
		require.NoError(d.t, err, "%v", id)
		value, _, err := kv.DecodeGet(result)
		require.NoError(d.t, err)
		found[id] = string(value)
	}
	return found
}

func (d *shardsDrill) anyServer() raft.ServerID {
	return d.conf.Members[d.random.IntN(len(d.conf.Members))].ID
}

func (d *shardsDrill) confirmed(args ...string) commandResult {
	return oarlock(d.t, append(args, "--confirm", d.conf.Cluster.String())...)
}

// restoreInto creates and starts the first server of a new cluster.
func (d *shardsDrill) restoreInto(from string, flags ...string) shardedCluster {
	c := newTestCluster(d.t, 1, d.configure)
	oarlock(d.t, append([]string{"init", c.path, "--from-backup", from}, flags...)...).succeeds(d.t)
	c.start(1)
	c.leader()
	return shardedCluster{c, c.connect()}
}

func (c shardedCluster) close() {
	require.NoError(c.t, c.client.Close())
	c.stop()
}

func (d *shardsDrill) grow(servers int) {
	for id := raft.ServerID(len(d.conf.Members) + 1); int(id) <= servers; id++ {
		oarlock(d.t, "join", d.path, formatID(id), "--address", fmt.Sprintf("127.0.0.1:%d", testPorts(d.t, 1))).succeeds(d.t)
		d.reloadConfig()
		d.start(id)
		d.awaitAnswer(id)
		oarlock(d.t, "member", "add", d.path, formatID(id)).succeeds(d.t)
	}
	d.reconnect()
	d.settle()
}

// disturb writes, moves shards, and creates and deletes the set "scratch", until the returned function is called.
func (d *shardsDrill) disturb(down raft.ServerID) (stop func()) {
	ctx, cancel := context.WithCancel(d.t.Context())
	var running sync.WaitGroup
	repeat := func(pause time.Duration, step func() error) {
		running.Go(func() {
			for ; ctx.Err() == nil; sleep(ctx, pause) {
				if err := step(); err != nil {
					d.t.Errorf("during a backup: %v", err)
				}
			}
		})
	}
	appendAll, limited, drained := d.appender(), d.limited(), d.anyServer()
	repeat(20*time.Millisecond, func() error { appendAll(); return nil })
	if down == 0 {
		repeat(time.Duration(d.random.IntN(300))*time.Millisecond, func() error {
			_, err := d.client.CreateShards(limited, "scratch", client.ShardOptions{Kind: kvKind, Count: 3})
			sleep(ctx, 100*time.Millisecond)
			return errors.Join(err, d.client.DeleteShards(limited, "scratch"))
		})
	}
	if down == 0 && len(d.conf.Members) > 3 {
		repeat(200*time.Millisecond, func() error {
			return errors.Join(d.client.Drain(limited, drained, client.DrainOptions{}), d.client.CancelDrain(limited, drained))
		})
	}
	sleep(ctx, time.Duration(d.random.IntN(300))*time.Millisecond)
	return func() { cancel(); running.Wait() }
}

// backUp takes a backup during changes, possibly while a server is down, and returns it with its ledgers. Each must have
// all words that were acknowledged before the command, and only such words as the shard has.
func (d *shardsDrill) backUp() (file string, held shardLedgers) {
	file = filepath.Join(d.t.TempDir(), "backup")
	var down raft.ServerID
	if len(d.conf.Members) > 2 && d.random.IntN(3) == 0 {
		d.settle()
		down = d.anyServer()
		d.nodes[down].kill()
		defer d.start(down)
	}
	d.append()
	before, stop := maps.Clone(d.acked), d.disturb(down)
	var results []commandResult
	began := time.Now()
	for range 2 { // The second one replaces a file that may have other sets.
		results = append(results, oarlock(d.t, "backup", d.path, file, "--max-rate", fmt.Sprint(4*d.random.IntN(2)),
			fmt.Sprintf("--history=%t", d.random.IntN(2) == 0)))
	}
	d.t.Logf("two backups took %v", time.Since(began).Round(time.Millisecond))
	stop()
	for _, result := range results {
		result.succeeds(d.t)
		d.t.Log(strings.TrimSpace(result.stderr))
	}
	c := d.restoreInto(file)
	defer c.close()
	held = d.read(c, d.ids)
	for _, id := range d.ids {
		require.True(d.t, strings.HasPrefix(held[id], before[id]), "%q lacks words of %q", held[id], before[id])
		require.True(d.t, strings.HasPrefix(d.acked[id], held[id]), "%q is not a beginning of %q", held[id], d.acked[id])
	}
	if c.catalog().Set("scratch") != nil { // It must be whole or absent.
		d.read(c, []ledgerID{{"scratch", 0}, {"scratch", 1}, {"scratch", 2}})
	}
	return file, held
}

func (d *shardsDrill) rollBack() {
	file, held := d.backUp()
	d.append()
	d.settle()
	one := d.ids[d.random.IntN(len(d.ids))]
	d.confirmed("rollback", d.path, file, "--group", fmt.Sprint(d.groupOf(one))).succeeds(d.t)
	d.confirmed("rollback", d.path, file, "--shards", "orders").succeeds(d.t)
	for _, id := range d.ids {
		if id == one || id.set == "orders" {
			d.acked[id] = held[id]
		}
	}
	d.check()
	d.confirmed("rollback", d.path, file, "--group", fmt.Sprint(catalog.Group)).fails(d.t, exitFailed, "cannot be rolled back")
	hasScratch := strings.Contains(oarlock(d.t, "backup", "--info", file).succeeds(d.t), "scratch")
	if hasScratch {
		d.confirmed("rollback", d.path, file).fails(d.t, exitFailed, `"scratch" (only the backup has it`)
	}
	d.confirmed("rollback", d.path, file, fmt.Sprintf("--partial=%t", hasScratch)).succeeds(d.t)
	d.acked = held
	d.reconnect()
}

func (d *shardsDrill) restore() {
	file, held := d.backUp()
	d.acked = held
	d.replaceCluster(file)
	if err := d.client.DeleteShards(d.limited(), "scratch"); !errors.Is(err, client.ErrNoShards) {
		require.NoError(d.t, err)
	}
	d.growAndLoseFirst()
}

func (d *shardsDrill) replaceCluster(file string, flags ...string) {
	d.close()
	d.shardedCluster = d.restoreInto(file, flags...)
}

// growAndLoseFirst adds servers to a restored one. They must then have all data without it.
func (d *shardsDrill) growAndLoseFirst() {
	d.grow(3 + d.random.IntN(3))
	d.nodes[1].kill()
	d.check()
	d.start(1)
}

// restoreEarlier restores a time after which one set was created and another one deleted.
func (d *shardsDrill) restoreEarlier() {
	d.settle()
	d.createKeyValueShards("earlier", 1)
	d.append()
	then, held := time.Now().Add(2*backup.Accuracy), maps.Clone(d.acked)
	sleep(d.t.Context(), time.Until(then.Add(2*backup.Accuracy)))
	d.append()
	d.createKeyValueShards("later", 1)
	require.NoError(d.t, d.client.DeleteShards(d.limited(), "earlier"))
	file, until := filepath.Join(d.t.TempDir(), "backup"), "--until="+formatExactTime(then)
	oarlock(d.t, "backup", d.path, file, "--history").succeeds(d.t)
	require.NoError(d.t, d.client.DeleteShards(d.limited(), "later"))

	refusal := oarlock(d.t, "init", newTestCluster(d.t, 1).path, "--from-backup", file, until)
	if len(d.conf.Members) > 1 && strings.Contains(refusal.stderr, "backup: this backup") {
		d.t.Logf("a shard has moved to a server without its history: %s", refusal.stderr)
		return
	}
	refusal.fails(d.t, exitFailed, `shard 0 of "earlier"`, "--partial")
	c := d.restoreInto(file, until, "--partial")
	defer c.close()
	require.Equal(d.t, held, d.read(c, d.ids))
	c.createKeyValueShards("later", 2) // The first id is the one that the backup has for the other set of this name.
	require.Equal(d.t, shardLedgers{{"later", 0}: ""}, d.read(c, []ledgerID{{"later", 0}}))
}

// restoreWithoutAShard recovers a stopped cluster of one server that has lost a shard.
func (d *shardsDrill) restoreWithoutAShard() {
	file, held := d.backUp()
	lost := []ledgerID{{"users", 1}, {"orders", 0}}
	groups := []raft.GroupID{d.groupOf(lost[0]), d.groupOf(lost[1])}
	oarlock(d.t, "snapshot", d.path).succeeds(d.t)
	d.append()
	d.close()
	for _, group := range groups {
		d.destroyStoredGroup(1, group)
	}
	d.recoverFrom([]string{d.dataDir(1)}, lost, file, held)
}

// recoverCluster loses up to three servers. With the first two, each survivor has all writes of its shards.
func (d *shardsDrill) recoverCluster() {
	file, held := d.backUp()
	d.settle()
	state, order := d.catalog(), d.random.Perm(len(d.conf.Members))
	var dirs []string
	var gone []raft.ServerID
	for i, at := range order {
		if id := d.conf.Members[at].ID; i < min(3, len(order)-1) {
			gone = append(gone, id)
		} else {
			dirs = append(dirs, d.dataDir(id))
		}
	}
	d.append()
	if d.onDisk {
		oarlock(d.t, "snapshot", d.path).succeeds(d.t)
	}
	d.awaitEqualLogs()
	d.close()
	var lost []ledgerID
	for _, id := range d.ids[1:] {
		if !slices.ContainsFunc(state.Record(state.Set(id.set).Groups[id.shard]).Wanted, func(s raft.ServerID) bool { return !slices.Contains(gone, s) }) {
			lost = append(lost, id)
		}
	}
	d.recoverFrom(dirs, lost, file, held)
	d.growAndLoseFirst()
}

func (d *shardsDrill) awaitEqualLogs() {
	eventually(d.t, "all replicas have all entries", func() error {
		ends := make(map[raft.GroupID]raft.Index)
		for _, m := range d.conf.Members {
			status, err := d.client.ServerStatus(d.limited(), m.Address)
			for _, g := range status.Groups {
				if end, seen := ends[g.Group]; seen && end != g.Next {
					err = fmt.Errorf("group %d ends at %d and at %d", g.Group, end, g.Next)
				}
				ends[g.Group] = g.Next
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// recoverFrom makes a new cluster from data directories. The lost shards get the data of a backup, or none.
func (d *shardsDrill) recoverFrom(dirs []string, lost []ledgerID, earlier string, held shardLedgers) {
	file := filepath.Join(d.t.TempDir(), "recovered")
	args, partial := slices.Concat([]string{"recover"}, dirs, []string{"--to", file}), fmt.Sprintf("--partial=%t", len(lost) > 0)
	if len(lost) > 0 {
		d.confirmed(args...).fails(d.t, exitFailed, "no usable copy of", "--partial")
	}
	d.confirmed(append(args, partial)...).succeeds(d.t)
	if len(lost) > 0 {
		oarlock(d.t, "init", newTestCluster(d.t, 1).path, "--from-backup", file).fails(d.t, exitFailed, "shard ", "--partial")
	}
	d.shardedCluster = d.restoreInto(file, partial)
	for i, id := range lost {
		group := fmt.Sprint(d.groupOf(id))
		oarlock(d.t, "backup", d.path, filepath.Join(d.t.TempDir(), "refused")).fails(d.t, exitFailed, "cannot be backed up", "shard ")
		status := oarlock(d.t, "status", d.path)
		require.Equal(d.t, exitFailed, status.code)
		require.Contains(d.t, status.stdout, "recover --group "+group)
		d.confirmed("recover", d.path, "--group", group).fails(d.t, exitFailed, "found no copy")
		if d.random.IntN(2) == 0 {
			d.interruptRecovery(catalog.Recover{Group: d.groupOf(id), Server: 1})
		}
		if d.acked[id] = ""; i%2 == 1 && id != (ledgerID{"users", 0}) {
			d.confirmed("recover", d.path, "--group", group, "--empty").succeeds(d.t)
		} else {
			d.confirmed("recover", d.path, "--group", group, "--from-backup", earlier, "--other-cluster").succeeds(d.t)
			d.acked[id] = held[id]
		}
	}
	d.reconnect()
}

// recoverShards loses two servers of a running cluster, recovers the shards that had both, and lets the servers return.
func (d *shardsDrill) recoverShards() {
	d.grow(5)
	file, held := d.backUp()
	d.settle()
	for _, s := range d.catalog().Servers { // A drain may have left too few voters to lose two.
		if !s.Voter {
			oarlock(d.t, "member", "promote", d.path, formatID(s.Store.Server)).succeeds(d.t)
		}
	}
	d.settle()
	state := d.catalog()
	down := slices.Clone(state.Record(d.groupOf(d.ids[1+d.random.IntN(len(d.ids)-1)])).Wanted)
	d.random.Shuffle(len(down), func(i, j int) { down[i], down[j] = down[j], down[i] })
	d.nodes[down[0]].kill()
	d.append() // From here on, the third server has all writes.
	d.reconnect()
	d.nodes[down[1]].kill()
	eventually(d.t, "the catalog knows of the loss", func() error {
		if now := d.catalog(); !now.Server(down[0]).Down || !now.Server(down[1]).Down {
			return fmt.Errorf("it has %+v", now.Servers)
		}
		return nil
	})
	var retired []raft.GroupID
	for _, id := range d.ids[1:] {
		r := state.Record(state.Set(id.set).Groups[id.shard])
		args := []string{"recover", d.path, "--group", fmt.Sprint(r.ID)}
		if id.shard%2 == 0 {
			args[3] = fmt.Sprintf("%s/%d", id.set, id.shard)
		}
		if !slices.Contains(r.Wanted, down[0]) || !slices.Contains(r.Wanted, down[1]) {
			d.confirmed(args...).fails(d.t, exitFailed, "has not lost its majority")
			continue
		}
		if !d.onDisk && d.random.IntN(3) == 0 { // The command would have taken a snapshot of a state on disk.
			d.interruptRecovery(catalog.Recover{Group: r.ID, Copy: true, Server: slices.DeleteFunc(slices.Clone(r.Wanted), func(s raft.ServerID) bool {
				return slices.Contains(down[:2], s)
			})[0]})
		}
		if retired = append(retired, r.ID); d.random.IntN(3) == 0 {
			args, d.acked[id] = append(args, "--from-backup", file), held[id]
		}
		d.confirmed(args...).succeeds(d.t)
	}
	d.reconnect()
	d.append()
	d.start(down[0])
	d.start(down[1])
	d.settle()
	d.check()
	for _, group := range retired {
		for _, m := range d.conf.Members {
			status, err := d.client.Group(group).ServerStatus(d.limited(), m.Address)
			require.NoError(d.t, err)
			require.Empty(d.t, status.Groups, "server %d runs the old group", m.ID)
		}
		if d.random.IntN(2) == 0 {
			d.confirmed("recover", d.path, "--group", fmt.Sprint(group), "--discard").succeeds(d.t)
		}
	}
}

// interruptRecovery does only the first step of a recovery. No client may learn the new group then.
func (d *shardsDrill) interruptRecovery(step catalog.Recover) {
	old := d.catalog().Record(step.Group)
	require.NoError(d.t, catalog.Do(d.limited(), d.client.Group(catalog.Group), catalog.Command{Recover: &step}))
	require.Equal(d.t, old.ID, d.catalog().Map(old.Set).Shards[old.Shard].Group)
	require.Contains(d.t, oarlock(d.t, "status", d.path).stdout, fmt.Sprintf("repeat `oarlock recover --group %d`", old.ID))
	d.confirmed("recover", d.path, "--group", fmt.Sprint(old.ID), "--discard").fails(d.t, exitFailed, "has not ended")
}

// repair damages a store while its server is down, and a set is deleted.
func (d *shardsDrill) repair() {
	d.createKeyValueShards("gone", 2)
	d.settle()
	id := d.anyServer()
	old := d.catalog().Server(id).Store
	d.nodes[id].kill()
	require.NoError(d.t, d.client.DeleteShards(d.limited(), "gone"))
	dir := datadir.Dir(d.dataDir(id))
	require.NoError(d.t, os.RemoveAll(string(dir.Damaged())))
	if d.random.IntN(2) == 0 {
		require.NoError(d.t, os.WriteFile(dir.Path(datadir.DamageName), []byte("a bit was flipped\n"), 0o600))
	} else {
		segment, _ := d.newestSegment(id)
		require.NoError(d.t, os.WriteFile(segment, []byte(strings.Repeat("damaged ", 1000)), 0o600))
	}
	d.append()
	shared := slices.IndexFunc(d.catalog().Groups, func(r *catalog.Record) bool { return slices.Contains(r.Members, old) })
	if shared >= 0 && d.random.IntN(2) == 0 {
		other := slices.DeleteFunc(slices.Clone(d.catalog().Groups[shared].Wanted), func(s raft.ServerID) bool { return s == id })[0]
		d.nodes[other].kill()
		oarlock(d.t, "repair", d.path, formatID(id), "--timeout", "8s").fails(d.t, exitFailed, "Nothing was changed")
		d.start(other)
	}
	oarlock(d.t, "repair", d.path, formatID(id), "--timeout", testTimeout.String()).succeeds(d.t)
	d.start(id)
	d.nodes[id].awaitLog("repaired: the new store is a member")
	for _, r := range d.catalog().Groups {
		require.NotContains(d.t, r.Members, old)
	}
	require.NoError(d.t, os.RemoveAll(string(dir.Damaged())))
}

// archive restores the newest state from an archive, and rolls back to an earlier time.
func (d *shardsDrill) archive() {
	dir := filepath.Join(d.t.TempDir(), "archive")
	ctx, stop := context.WithCancel(d.t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() {
		ended <- archive.Run(ctx, d.client, archive.Directory(dir), archive.Options{Interval: 50 * time.Millisecond})
	}()
	awaitArchived := func(at time.Time) {
		eventually(d.t, "the archive has every shard", func() error {
			info, err := archive.Export(ctx, archive.Directory(dir), archive.Point{Time: at}, io.Discard)
			if err != nil || !info.Catalog {
				sleep(ctx, 200*time.Millisecond)
				return fmt.Errorf("it has %d groups: %w", len(info.Parts), err)
			}
			return nil
		})
	}
	awaitArchived(time.Time{})
	d.append()
	then, held := time.Now().Add(backup.Accuracy), maps.Clone(d.acked)
	awaitArchived(then)
	d.append()
	awaitArchived(time.Now().Add(backup.Accuracy))
	stop()
	require.NoError(d.t, <-ended)
	oarlock(d.t, "backup", "--check", dir).succeeds(d.t)
	c := d.restoreInto(dir)
	defer c.close()
	require.Equal(d.t, d.acked, d.read(c, d.ids))
	d.confirmed("rollback", d.path, dir, "--until="+formatExactTime(then)).succeeds(d.t)
	d.acked = held
}

// destroyStoredGroup deletes a group from the log of a stopped server.
func (d *shardsDrill) destroyStoredGroup(id raft.ServerID, group raft.GroupID) {
	log, err := seglog.Open(datadir.Dir(d.dataDir(id)).Log(), seglog.Options{})
	require.NoError(d.t, err)
	require.NoError(d.t, errors.Join(log.Destroy(group), log.Close()))
}
