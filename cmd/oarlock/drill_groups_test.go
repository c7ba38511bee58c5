package main

import (
	"context"
	"fmt"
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
	"github.com/oarlock/oarlock/internal/datadir"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// groupsDrillVariable sets the duration of TestDrillWithGroups.
const groupsDrillVariable = "OARLOCK_DRILL_GROUPS"

// This is the drill for a cluster with several groups. Each group has a ledger, to which its writer appends unique
// words. Without the variable, each operation runs once, on a cluster of its own.
func TestDrillWithGroups(t *testing.T) {
	t.Parallel()
	seed := seedFrom(t, drillSeedVariable)
	operations := map[string]func(*groupsDrill){
		"rollback": (*groupsDrill).rollBack, "restore": (*groupsDrill).restore, "recover": (*groupsDrill).recover,
		"repair": (*groupsDrill).repair, "archive": (*groupsDrill).archive,
	}
	names := slices.Sorted(maps.Keys(operations))
	duration, _ := time.ParseDuration(os.Getenv(groupsDrillVariable))
	if duration <= 0 {
		for i, name := range names {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				newGroupsDrill(t, seed+uint64(i), 3).run(operations[name])
			})
		}
		return
	}
	for began, part := time.Now(), uint64(0); time.Since(began) < duration && !t.Failed(); part++ {
		t.Run(fmt.Sprint(part), func(t *testing.T) {
			d := newGroupsDrill(t, seed+part, 3+int((seed+part)%8))
			for step := 0; step < 8 && time.Since(began) < duration; step++ {
				name := names[d.random.IntN(len(names))]
				t.Log(name)
				d.run(operations[name])
			}
		})
	}
}

// ledgers holds the value of the key "ledger" in each group.
type ledgers map[raft.GroupID]string

type groupsDrill struct {
	*groupCluster // a restore or a recovery replaces it
	random        *rand.Rand
	groups        []raft.GroupID // ascending
	ballast       ackedWrites    // makes the last group too large for the client's buffer

	mu    sync.Mutex
	acked ledgers
	words int
}

func newGroupsDrill(t *testing.T, seed uint64, groups int) *groupsDrill {
	d := &groupsDrill{random: rand.New(rand.NewPCG(seed, 0)), groups: []raft.GroupID{1}, acked: ledgers{}, ballast: ackedWrites{}}
	for len(d.groups) < groups {
		d.groups = append(d.groups, d.groups[len(d.groups)-1]+1+raft.GroupID(d.random.IntN(20)))
	}
	d.groupCluster = emptyGroupCluster(t, 3)
	oarlock(t, "init", d.path).succeeds(t)
	for id := raft.ServerID(1); id <= 3; id++ {
		d.openWith(d.groupCluster, id, d.groups)
	}
	d.write(d.connectTo(d.groups[groups-1]), d.ballast, "ballast", 5, 500<<10)
	return d
}

func emptyGroupCluster(t *testing.T, servers int, edits ...func(*config.Config)) *groupCluster {
	c := &groupCluster{testCluster: newTestCluster(t, servers, edits...), servers: make(map[raft.ServerID]*config.Server)}
	t.Cleanup(c.closeAll)
	return c
}

// openWith starts a server as an application would: with the same initial members at every start.
func (d *groupsDrill) openWith(c *groupCluster, id raft.ServerID, groups []raft.GroupID) {
	c.open(id)
	for _, group := range withoutDefaultGroup(groups) {
		c.openGroup(id, config.Group{ID: group, Founders: []raft.ServerID{1, 2, 3}[:len(c.conf.Members)]})
	}
}

func (d *groupsDrill) run(operation func(*groupsDrill)) {
	d.append(d.groups)
	operation(d)
	require.Equal(d.t, d.acked, d.read(d.groupCluster))
	d.append(d.groups)
	require.Equal(d.t, d.acked, d.read(d.groupCluster))
}

// append adds one word to the ledger of each group. It may run on any goroutine.
func (d *groupsDrill) append(groups []raft.GroupID) {
	ctx, cancel := context.WithTimeout(d.t.Context(), testTimeout)
	defer cancel()
	forEachGroup(groups, func(_ int, group raft.GroupID) {
		d.mu.Lock()
		d.words++
		word := fmt.Sprintf("%d:%d ", group, d.words)
		d.mu.Unlock()
		c, err := client.New(client.Options{Addresses: d.conf.ClientAddresses(), Group: group})
		if err == nil {
			defer c.Close() //nolint:errcheck // The session expires by itself.
			_, err = c.Propose(ctx, kv.Append([]byte("ledger"), []byte(word)))
		}
		if err != nil {
			d.t.Errorf("appending to group %d: %v", group, err)
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		d.acked[group] += word
	})
}

// read returns the ledgers of a cluster, and checks the ballast.
func (d *groupsDrill) read(c *groupCluster, edits ...func(*client.Options)) ledgers {
	ctx, cancel := context.WithTimeout(d.t.Context(), testTimeout)
	defer cancel()
	found := ledgers{}
	for i, group := range d.groups {
		cl := c.connect(append(edits, func(o *client.Options) { o.Group, o.Sessionless = group, true })...)
		result, err := cl.Query(ctx, kv.Get([]byte("ledger")))
		require.NoError(d.t, err, "group %d", group)
		value, _, err := kv.DecodeGet(result)
		require.NoError(d.t, err)
		if found[group] = string(value); i == len(d.groups)-1 {
			c.requireKept(cl, d.ballast)
		}
		require.NoError(d.t, cl.Close())
	}
	return found
}

func (d *groupsDrill) anyServer() raft.ServerID { return raft.ServerID(1 + d.random.IntN(3)) }

// restoreInto creates and starts the first server of a new cluster.
func (d *groupsDrill) restoreInto(servers int, from string, flags ...string) *groupCluster {
	c := emptyGroupCluster(d.t, servers)
	out := oarlock(d.t, append([]string{"init", c.path, "--from-backup", from}, flags...)...).succeeds(d.t)
	require.Contains(d.t, out, fmt.Sprintf(": %d groups of cluster %s", len(d.groups), d.conf.Cluster))
	d.openWith(c, 1, d.groups)
	return c
}

// inspect returns the ledgers in a backup.
func (d *groupsDrill) inspect(from string, flags ...string) ledgers {
	c := d.restoreInto(1, from, flags...)
	defer c.closeAll()
	return d.read(c)
}

// backUp takes a backup during writes, possibly while a server is down, and returns it with its ledgers. Each must have
// all words that were acknowledged before the command, and only such words as the group has.
func (d *groupsDrill) backUp() (file string, held ledgers) {
	file = filepath.Join(d.t.TempDir(), "backup")
	if down := d.anyServer(); d.random.IntN(2) == 0 {
		d.close(down)
		defer d.openWith(d.groupCluster, down, d.groups)
	}
	d.append(d.groups)
	before := maps.Clone(d.acked)
	ctx, stop := context.WithCancel(d.t.Context())
	var writers sync.WaitGroup
	writers.Go(func() {
		for sleep(ctx, 20*time.Millisecond); ctx.Err() == nil; sleep(ctx, 20*time.Millisecond) {
			d.append(d.groups)
		}
	})
	result := oarlock(d.t, "backup", d.path, file, fmt.Sprintf("--history=%t", d.random.IntN(2) == 0))
	stop()
	writers.Wait()
	result.succeeds(d.t)
	held = d.inspect(file)
	for _, group := range d.groups {
		require.True(d.t, strings.HasPrefix(held[group], before[group]), "%q lacks words of %q", held[group], before[group])
		require.True(d.t, strings.HasPrefix(d.acked[group], held[group]), "%q is not a beginning of %q", held[group], d.acked[group])
	}
	return file, held
}

func (d *groupsDrill) rollBack() {
	file, held := d.backUp()
	d.append(d.groups)
	oarlock(d.t, "member", "wait", d.path).succeeds(d.t)
	args := []string{"rollback", d.path, file, "--confirm", d.conf.Cluster.String()}
	oarlock(d.t, append(args, "--dry-run")...).succeeds(d.t)
	group := d.groups[d.random.IntN(len(d.groups))]
	oarlock(d.t, append(args, "--group", fmt.Sprint(group))...).succeeds(d.t)
	d.acked[group] = held[group]
	require.Equal(d.t, d.acked, d.read(d.groupCluster))
	require.Contains(d.t, oarlock(d.t, args...).succeeds(d.t), fmt.Sprintf("%d groups were rolled back", len(d.groups)))
	d.acked = held
}

func (d *groupsDrill) restore() {
	file, held := d.backUp()
	d.closeAll()
	d.acked = held
	d.replaceCluster(file)
}

// replaceCluster restores one server, and adds two. The new ones must then hold all data without the first.
func (d *groupsDrill) replaceCluster(file string) {
	d.groupCluster = d.restoreInto(3, file)
	for id := raft.ServerID(2); id <= 3; id++ {
		oarlock(d.t, "join", d.path, formatID(id)).succeeds(d.t)
		d.openWith(d.groupCluster, id, d.groups)
		eventually(d.t, "the server is added", func() error {
			if e := oarlock(d.t, "member", "add", d.path, formatID(id)); e.code != 0 {
				return fmt.Errorf("%s%s", e.stdout, e.stderr)
			}
			return nil
		})
	}
	d.close(1)
	require.Equal(d.t, d.acked, d.read(d.groupCluster))
	d.openWith(d.groupCluster, 1, d.groups)
}

// recover leaves two survivors, each of which lacks acknowledged writes of some groups.
func (d *groupsDrill) recover() {
	oarlock(d.t, "member", "wait", d.path).succeeds(d.t)
	order := d.random.Perm(3)
	a, b := raft.ServerID(1+order[0]), raft.ServerID(1+order[1])
	others := withoutDefaultGroup(d.groups)
	d.random.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	newestOnA := append([]raft.GroupID{1}, others[1+d.random.IntN(len(others)):]...)
	d.close(a)
	d.append(d.groups)
	d.close(b)
	d.openWith(d.groupCluster, a, newestOnA)
	d.append(newestOnA)
	d.closeAll()
	file := filepath.Join(d.t.TempDir(), "recovered")
	oarlock(d.t, "recover", d.dataDir(a), d.dataDir(b), "--to", file, "--confirm", d.conf.Cluster.String()).succeeds(d.t)
	d.replaceCluster(file)
}

// repair damages a store, in a way that may keep its log from opening.
func (d *groupsDrill) repair() {
	oarlock(d.t, "member", "wait", d.path).succeeds(d.t)
	id := d.anyServer()
	old := d.servers[id].Status().Identity.Store
	d.close(id)
	dir := datadir.Dir(d.dataDir(id))
	require.NoError(d.t, os.RemoveAll(string(dir.Damaged())))
	if d.random.IntN(2) == 0 {
		require.NoError(d.t, os.WriteFile(dir.Path(datadir.DamageName), []byte("a bit was flipped\n"), 0o600))
	} else {
		segment, _ := d.newestSegment(id)
		require.NoError(d.t, os.WriteFile(segment, []byte(strings.Repeat("damaged ", 1000)), 0o600))
	}
	d.append(d.groups)
	oarlock(d.t, "repair", d.path, formatID(id)).succeeds(d.t)
	d.openWith(d.groupCluster, id, d.groups)
	d.awaitRepair(id, old)
	require.Equal(d.t, d.acked, d.read(d.groupCluster, onlyServer(d.member(id)), func(o *client.Options) { o.ReadFrom = client.ReadAny }))
}

// awaitRepair waits until a server's new store is a voter in each group that the server has opened.
func (c *groupCluster) awaitRepair(id raft.ServerID, old raft.StoreID) {
	eventually(c.t, "the new store is a member", func() error {
		status := c.servers[id].Status()
		if _, _, pending, err := datadir.Dir(c.dataDir(id)).PendingRepair(); pending || err != nil {
			return fmt.Errorf("the repair is pending: %v: %w", status.Troubles, err)
		}
		for _, g := range status.Groups {
			if status.Identity.Store == old || !g.Membership.IsVoter(id, status.Identity.Store) {
				return fmt.Errorf("group %d has %v", g.Group, g.Membership)
			}
		}
		return nil
	})
}

// archive restores an earlier time and the newest state from an archive, and rolls back to that time.
func (d *groupsDrill) archive() {
	dir := filepath.Join(d.t.TempDir(), "archive")
	ctx, stop := context.WithCancel(d.t.Context())
	ended, source := make(chan error, 1), d.connect()
	go func() {
		ended <- archive.Run(ctx, source, archive.Directory(dir), archive.Options{Interval: 100 * time.Millisecond})
	}()
	defer func() {
		stop()
		require.NoError(d.t, <-ended)
	}()
	d.awaitArchived(dir, time.Now())
	d.append(d.groups)
	then, held := time.Now().Add(backup.Accuracy), maps.Clone(d.acked)
	d.awaitArchived(dir, then.Add(backup.Accuracy))
	d.append(d.groups)
	d.awaitArchived(dir, time.Now())
	until := "--until=" + formatExactTime(then)
	require.Equal(d.t, held, d.inspect(dir, until))
	require.Equal(d.t, d.acked, d.inspect(dir))
	oarlock(d.t, "backup", "--check", dir).succeeds(d.t)
	oarlock(d.t, "member", "wait", d.path).succeeds(d.t)
	oarlock(d.t, "rollback", d.path, dir, until, "--confirm", d.conf.Cluster.String()).succeeds(d.t)
	d.acked = held
}

func (d *groupsDrill) awaitArchived(dir string, at time.Time) {
	eventually(d.t, "the archive has every group", func() error {
		info, err := archive.Describe(d.t.Context(), archive.Directory(dir))
		behind := slices.ContainsFunc(append(info.Others, info), func(g archive.Info) bool {
			return len(g.Ranges) == 0 || g.Ranges[len(g.Ranges)-1].To.Before(at)
		})
		if err != nil || behind || len(info.Others) != len(d.groups)-1 {
			sleep(d.t.Context(), 100*time.Millisecond)
			return fmt.Errorf("it has %+v: %w", info, err)
		}
		return nil
	})
}
