package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// waitingLine is in the log of a server that has no store and waits for the others.
const waitingLine = "waiting for server"

// useSettings writes the settings file for all later starts.
func (c *cluster) useSettings(text string) {
	require.NoError(c.t, os.WriteFile(filepath.Join(c.dir, "settings.toml"), []byte(text), 0o600))
	c.settingsFile = "settings.toml"
}

func replacing(lost raft.Member) string {
	return fmt.Sprintf("[[member]]\nid = %d\nreplace_store = %q\n", lost.ID, lost.Store)
}

func TestReadmeProgramKeepsOneHistoryThroughEveryKindOfStart(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: make test-all runs it")
	}
	t.Parallel()
	program := build(t, readmeProgram(t))
	run := func(name string, story func(*cluster)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			story(&cluster{t: t, program: program, dir: t.TempDir(), addresses: freeAddresses(t, 3), servers: map[int]*serverProcess{}})
		})
	}
	for _, order := range [][]int{{1, 2, 3}, {1, 3, 2}, {2, 1, 3}, {2, 3, 1}, {3, 1, 2}, {3, 2, 1}} {
		run(fmt.Sprint("order ", order), func(c *cluster) { startInOrder(c, order) })
	}
	for id := 1; id <= 3; id++ {
		run(fmt.Sprint("lost disk ", id), func(c *cluster) { loseDiskAndStartTogether(c, id) })
	}
	run("growing list", growFromOneToThree)
	run("new addresses", changeAllAddresses)
	run("backup", startFromOneBackup)
}

func startInOrder(c *cluster, order []int) {
	for _, id := range order[:2] {
		c.start(id).awaitLog(c.t, waitingLine)
	}
	require.NoDirExists(c.t, filepath.Join(c.dir, "data"), "two of three servers write nothing")
	// This write is pending while the cluster is created.
	early := c.servers[order[0]]
	_, err := fmt.Fprintln(early.in, "early")
	require.NoError(c.t, err)
	c.start(order[2])
	require.Equal(c.t, "1 <nil>", early.answer(c.t))
	c.writeOnEveryServer()
	c.awaitVoters()
}

func loseDiskAndStartTogether(c *cluster, lost int) {
	c.startAll()
	c.writeOnEveryServer()
	old := c.awaitVoters()[lost-1]
	c.kill(1, 2, 3)
	require.NoError(c.t, os.RemoveAll(c.data(lost)))

	c.startAll()
	c.servers[lost].awaitLog(c.t, fmt.Sprintf("replace_store = %q", old.Store))
	exit, err := c.servers[lost].process.Wait()
	require.NoError(c.t, err)
	require.Equal(c.t, 1, exit.ExitCode())
	require.NoDirExists(c.t, c.data(lost))
	delete(c.servers, lost)
	c.writeOnEveryServer()

	c.kill(lost%3+1, (lost+1)%3+1)
	c.useSettings(replacing(old))
	c.startAll()
	c.writeOnEveryServer()
	c.awaitSettled(func(voters []raft.Member) bool { return len(voters) == 3 && voters[lost-1].Store != old.Store })
	c.requireEachServerIsDispensable()
}

func growFromOneToThree(c *cluster) {
	all := c.addresses
	c.addresses = all[:1]
	c.start(1)
	c.writeOnEveryServer()

	c.addresses = all
	c.start(2).awaitLog(c.t, waitingLine)
	c.start(3).awaitLog(c.t, waitingLine)
	c.write(1)
	require.NoDirExists(c.t, c.data(2), "server 1 still lists only itself")
	c.kill(1)
	c.start(1)
	c.writeOnEveryServer()
	c.awaitVoters()
	c.requireEachServerIsDispensable()
}

func changeAllAddresses(c *cluster) {
	c.startAll()
	c.writeOnEveryServer()
	for i, address := range freeAddresses(c.t, 3) {
		c.kill(i + 1)
		c.writeOnEveryServer()
		c.addresses[i] = address
		c.start(i + 1)
		c.awaitVoters()
		c.writeOnEveryServer()
	}
	c.kill(1, 2, 3)
	c.startAll()
	c.writeOnEveryServer()
}

func startFromOneBackup(c *cluster) {
	c.startAll()
	c.writeOnEveryServer()
	file := filepath.Join(c.t.TempDir(), "daily.backup")
	require.NoError(c.t, c.call(func(ctx context.Context, cl *client.Client) error {
		_, err := cl.BackupFile(ctx, file, client.BackupOptions{})
		return err
	}))
	saved := c.count
	c.writeOnEveryServer()
	c.kill(1, 2, 3)

	c.dir, c.count = c.t.TempDir(), saved
	restoring := fmt.Sprintf("cluster.name = 'restored'\nstart.from_backup = %q\n", file)
	c.useSettings(restoring)
	c.startAll()
	c.writeOnEveryServer()
	first := c.awaitVoters()[0]
	// The first server must not restore the backup again, even with an empty directory.
	c.kill(1, 2, 3)
	require.NoError(c.t, os.RemoveAll(c.data(1)))
	c.useSettings(restoring + replacing(first))
	c.startAll()
	c.writeOnEveryServer()
}

// cluster runs copies of the program. All writes count the same word, so a lost write or a second history gives a
// wrong count.
type cluster struct {
	t            *testing.T
	program, dir string
	settingsFile string
	addresses    []string // the list of members for the next start
	servers      map[int]*serverProcess
	count        int // the number of acknowledged writes
}

func (c *cluster) data(id int) string { return filepath.Join(c.dir, "data", fmt.Sprint(id)) }

func (c *cluster) start(id int, flags ...string) *serverProcess {
	c.servers[id] = start(c.t, c.dir, id, append([]string{c.program, "-members", memberList(c.addresses), "-settings", c.settingsFile}, flags...))
	return c.servers[id]
}

func (c *cluster) startAll(flags ...string) {
	for id := 1; id <= 3; id++ {
		c.start(id, flags...)
	}
}

func (c *cluster) kill(ids ...int) {
	for _, id := range ids {
		c.servers[id].kill(c.t)
		delete(c.servers, id)
	}
}

func (c *cluster) write(id int) {
	c.count++
	require.Equal(c.t, fmt.Sprintf("%d <nil>", c.count), c.servers[id].propose(c.t, "hello"), "server %d", id)
}

func (c *cluster) writeOnEveryServer() {
	for id := range c.servers {
		c.write(id)
	}
}

// requireEachServerIsDispensable checks that any two servers form a majority, and have all writes.
func (c *cluster) requireEachServerIsDispensable() {
	for id := 1; id <= 3; id++ {
		c.kill(id)
		c.writeOnEveryServer()
		c.start(id)
	}
}

func (c *cluster) call(f func(context.Context, *client.Client) error) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	cl, err := client.New(client.Options{Servers: c.addresses})
	if err != nil {
		return err
	}
	return errors.Join(f(ctx, cl), cl.Close())
}

// awaitVoters waits until the cluster has recorded exactly the listed servers as voters, at the listed addresses.
func (c *cluster) awaitVoters() []raft.Member {
	return c.awaitSettled(func(voters []raft.Member) bool {
		return slices.EqualFunc(voters, c.addresses, func(m raft.Member, address string) bool { return m.Address == address })
	})
}

// awaitSettled waits until no change of members is in progress and the voters are as wanted, and returns them.
func (c *cluster) awaitSettled(wanted func(voters []raft.Member) bool) []raft.Member {
	var at raft.MembershipAt
	require.EventuallyWithT(c.t, func(t *assert.CollectT) {
		require.NoError(t, c.call(func(ctx context.Context, cl *client.Client) (err error) {
			at, err = cl.Members(ctx)
			return err
		}))
		require.True(t, !at.Membership.Changing() && wanted(at.Membership.Voters), "%+v", at)
	}, timeout, 20*time.Millisecond)
	return at.Membership.Voters
}
