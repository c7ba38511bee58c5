package oarlock_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// hostPrefix turns a loopback address into one with a host name, which only dialNamed knows.
const hostPrefix = "host-"

func dialNamed(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", strings.TrimPrefix(address, hostPrefix))
}

func withHostName(o *oarlock.Options) {
	o.Address, o.Listen, o.Dial, o.Insecure = hostPrefix+o.Address, o.Address, dialNamed, true
}

// newNamedCluster returns a cluster whose list has host names.
func newNamedCluster(t *testing.T, size int) *listedCluster {
	c := newListedCluster(t, size)
	for i := range c.members {
		c.members[i].Address = hostPrefix + c.members[i].Address
	}
	c.change = withHostName
	return c
}

// bootstrap makes the call with a client that knows only the given servers.
func (c *listedCluster) bootstrap(ctx context.Context, at ...oarlock.ServerID) error {
	o := client.Options{Dial: dialNamed}
	for _, id := range at {
		o.Servers = append(o.Servers, hostPrefix+c.Address(id))
	}
	operator, err := client.New(o)
	require.NoError(c.t, err)
	defer func() { require.NoError(c.t, operator.Close()) }()
	return operator.Bootstrap(ctx)
}

// bootstrapFor gives up after a while. It is for calls that can never succeed, or whose outcome may be either.
func (c *listedCluster) bootstrapFor(timeout time.Duration, at ...oarlock.ServerID) error {
	ctx, cancel := context.WithTimeout(c.ctx, timeout)
	defer cancel()
	return c.bootstrap(ctx, at...)
}

func (c *listedCluster) requireAwaitingBootstrap(ids ...oarlock.ServerID) {
	c.t.Helper()
	for _, id := range ids {
		c.requireWaiting(id, "run `oarlock bootstrap "+hostPrefix+c.Address(id)+"`")
	}
}

func TestServersWithHostNamesBeginAClusterOnlyWhenAsked(t *testing.T) {
	c := newNamedCluster(t, 3)
	c.run(1, 2)
	require.ErrorIs(t, c.bootstrapFor(300*time.Millisecond, 1), client.ErrNotSent)
	c.run(3)
	c.requireAwaitingBootstrap(1, 2, 3)
	require.NoError(t, c.Nodes[2].Client().Bootstrap(c.ctx))
	c.requireOneHistory()
	require.ErrorIs(t, c.bootstrap(c.ctx, 3), oarlock.ErrClusterExists)

	c.Stop(1, 2, 3)
	c.loseDisks(1, 2, 3)
	c.run(1, 2, 3)
	c.requireAwaitingBootstrap(1, 2, 3)
}

func TestBackupInTheOptionsIsRestoredOnlyWhenAsked(t *testing.T) {
	slowtest.Mark(t)
	c := newNamedCluster(t, 2)
	c.run(1, 2)
	require.NoError(t, c.bootstrap(c.ctx, 1))
	c.requireOneHistory()
	file := filepath.Join(t.TempDir(), "backup")
	_, err := c.Nodes[1].BackupFile(c.ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	saved := c.count

	c.change = func(o *oarlock.Options) {
		withHostName(o)
		o.Cluster, o.InitialBackup = "restored", file
	}
	for range 2 { // The option stays set, and the disks are missing again.
		c.Stop(1, 2)
		c.loseDisks(1, 2)
		c.run(1, 2)
		c.requireAwaitingBootstrap(1, 2)
		require.NoError(t, c.bootstrap(c.ctx, 2))
		c.count = saved
		c.requireOneHistory()
	}

	c.Stop(1, 2)
	c.loseDisks(1, 2)
	require.NoError(t, os.MkdirAll(c.Dir(1), 0o700))
	require.NoError(t, os.Rename(file, filepath.Join(c.Dir(1), "restore.backup")))
	c.change, c.count = withHostName, saved
	c.run(1, 2) // A placed backup is its own permission.
	c.requireOneHistory()
}

func TestServerWithAHostNameThatListsOnlyItselfWaitsToBeAdded(t *testing.T) {
	c := newNamedCluster(t, 2)
	all := c.members
	for i := range all {
		c.members = all[i : i+1]
		c.run(all[i].ID)
	}
	c.requireAwaitingBootstrap(1, 2)
	require.ErrorContains(t, c.bootstrap(c.ctx, 1, 2), "has another list of members")
	require.NoError(t, c.bootstrap(c.ctx, 1))
	require.NoError(t, c.Nodes[1].Add(c.ctx, all[1]), "server 1 needs neither NoBootstrap nor a longer list")
	c.requireVoters(1, 2)
}

func TestBootstrapDoesNotOverrideNoBootstrap(t *testing.T) {
	c := newNamedCluster(t, 2)
	c.run(1)
	c.change = func(o *oarlock.Options) {
		withHostName(o)
		o.NoBootstrap = true
	}
	c.run(2)
	err := c.bootstrap(c.ctx, 1)
	require.ErrorIs(t, err, client.ErrChangeImpossible)
	require.ErrorContains(t, err, "NoBootstrap")
	c.requireWaiting(1, "must not bootstrap")
}

func TestCreateAndRestoreRefuseADirectoryThatHadAStore(t *testing.T) {
	state := t.TempDir()
	t.Setenv("XDG_STATE_HOME", state)
	c := &listedCluster{Cluster: testcluster.New[*oarlock.Node](t), t: t, ctx: testcluster.Context(t), model: wordsModel(), change: withHostName}
	c.Add(1)(oarlock.Create(c.options(1)))
	c.Stop(1)
	record := filepath.Join(state, "oarlock", "formatted")
	require.NoError(t, os.Remove(record)) // An earlier release has created the store.
	_, err := oarlock.Create(c.options(1))
	require.ErrorIs(t, err, oarlock.ErrStoreExists)

	c.loseDisks(1)
	_, err = oarlock.Create(c.options(1))
	require.ErrorIs(t, err, oarlock.ErrClusterExists)
	require.ErrorContains(t, err, record)
	_, err = oarlock.Restore(c.options(1), "backup")
	require.ErrorIs(t, err, oarlock.ErrClusterExists)
	require.NoDirExists(t, c.Dir(1))

	renamed := c.options(1)
	renamed.Cluster = "another"
	c.Add(1)(oarlock.Create(renamed))
}

// disks mounts and unmounts the data directories of stopped servers.
type disks struct {
	*listedCluster
	away map[oarlock.ServerID]string // where each unmounted directory is
}

func (d *disks) toggle(id oarlock.ServerID) {
	if away, unmounted := d.away[id]; unmounted {
		require.NoDirExists(d.t, d.Dir(id), "server %d has written below its mount point", id)
		require.NoError(d.t, os.Rename(away, d.Dir(id)))
		delete(d.away, id)
		return
	}
	d.away[id] = filepath.Join(d.t.TempDir(), "disk")
	require.NoError(d.t, os.Rename(d.Dir(id), d.away[id]))
}

// TestRandomStartsBeginOneHistoryAndOnlyWhenAsked interrupts bootstraps, and then restarts servers with and without their disks.
func TestRandomStartsBeginOneHistoryAndOnlyWhenAsked(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	for run := range uint64(4) {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, run))
			d := disks{newNamedCluster(t, 2+random.IntN(2)), map[oarlock.ServerID]string{}}
			var all []oarlock.ServerID
			for _, m := range d.members {
				all = append(all, m.ID)
			}
			anyServer := func() oarlock.ServerID { return all[random.IntN(len(all))] }
			briefly := func() time.Duration { return time.Duration(random.IntN(700)) * time.Millisecond }
			d.run(all...)
			d.requireAwaitingBootstrap(all...)
			for range random.IntN(3) {
				id, outcome := anyServer(), make(chan error)
				go func(timeout time.Duration, at oarlock.ServerID) { outcome <- d.bootstrapFor(timeout, at) }(briefly(), anyServer())
				time.Sleep(briefly()) // This only varies the moment of the stop.
				d.Stop(id)
				d.run(id)
				require.NotErrorIs(t, <-outcome, client.ErrChangeImpossible)
			}
			if err := d.bootstrap(d.ctx, anyServer()); err != nil {
				require.ErrorIs(t, err, client.ErrClusterExists)
			}
			d.requireOneHistory()

			for range 3 {
				d.Stop(d.Running()...)
				for _, id := range all {
					if random.IntN(4) > 0 {
						d.toggle(id)
					}
				}
				if len(d.away) == len(all) {
					d.run(all...)
					d.requireAwaitingBootstrap(all...)
				} else { // The command is a mistake, whether or not a server with data answers.
					d.run(slices.DeleteFunc(slices.Clone(all), func(id oarlock.ServerID) bool { return d.away[id] == "" && random.IntN(2) == 0 })...)
					err := d.bootstrapFor(briefly(), anyServer())
					require.Error(t, err)
					require.NotErrorIs(t, err, client.ErrUnknown)
				}
				d.Stop(d.Running()...)
				for id := range d.away {
					d.toggle(id)
				}
				d.run(all...)
				d.requireOneHistory()
			}
		})
	}
}
