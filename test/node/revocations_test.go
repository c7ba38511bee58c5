package oarlock_test

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/dialer"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
)

// guarded is a cluster with a secret. Its oracle is revoked: what the operator has last said about each name.
type guarded struct {
	*listedCluster
	random  *rand.Rand
	secrets []string // the new one first
	revoked map[string]bool
	archive string
	backups []string // all of the present cluster
	copies  map[oarlock.ServerID]string
}

var (
	guardedIDs   = []oarlock.ServerID{1, 2, 3}
	guardedNames = []string{"app", "laptop", "board"}
)

func newGuarded(t *testing.T, random *rand.Rand) *guarded {
	c := &guarded{listedCluster: newListedCluster(t, 3), random: random, secrets: []string{secret.New()}, revoked: make(map[string]bool)}
	c.change = func(o *oarlock.Options) {
		o.Secret = oarlock.Secret(strings.Join(c.secrets, ","))
		o.Settings["archive.directory"], o.Settings["archive.interval"] = c.archive, "50ms"
	}
	c.begin()
	return c
}

func (c *guarded) begin() {
	c.archive, c.backups, c.copies = filepath.Join(c.t.TempDir(), "archive"), nil, make(map[oarlock.ServerID]string)
	c.run(guardedIDs...)
	for _, id := range guardedIDs {
		require.NoError(c.t, c.Nodes[id].WaitReady(c.ctx))
	}
}

func (c *guarded) dialAs(name string, kind secret.Kind) dialFunc {
	servers, err := secret.Parse(c.secrets[0], "the test")
	require.NoError(c.t, err)
	line, err := servers.Token(name, kind)
	require.NoError(c.t, err)
	token, err := secret.Parse(line, "the test")
	require.NoError(c.t, err)
	return token.Over(new(dialer.Dialer).Dial, false)
}

func (c *guarded) send(request wire.RevokeRequest) []admin.RevokeOutcome {
	operator, err := client.New(client.Options{Servers: c.RunningAddresses(), Dial: c.dialAs("operator", secret.Admin)})
	require.NoError(c.t, err)
	defer operator.Close()
	return admin.Of(operator).Revoke(c.ctx, request)
}

// command requires that every running server makes a change, and that the others are named.
func (c *guarded) command(name string, lift bool) {
	testcluster.Retry(c.t, "the command", func() error {
		outcomes := c.send(wire.RevokeRequest{Names: []string{name}, Lift: lift})
		isWrong := func(o admin.RevokeOutcome) bool { return (o.Err == nil) != slices.Contains(c.Running(), o.Server) }
		if len(outcomes) != len(guardedIDs) || slices.ContainsFunc(outcomes, isWrong) {
			return fmt.Errorf("%+v", outcomes)
		}
		return nil
	})
	c.revoked[name] = !lift
}

// changeList revokes a name by the command or by a line, or lifts a revocation.
func (c *guarded) changeList() {
	name := guardedNames[c.random.IntN(len(guardedNames))]
	if c.revoked[name] || c.random.IntN(2) == 0 {
		c.command(name, c.revoked[name])
		return
	}
	path := filepath.Join(c.Dir(c.Running()[0]), "revoked")
	old, _ := os.ReadFile(path) // The file may be missing.
	testcluster.Replace(c.t, path, old, []byte(name+"\n"))
	c.revoked[name] = true
	c.awaitList()
}

func (c *guarded) compareList() (err error) {
	for _, id := range c.Running() {
		for _, name := range guardedNames {
			kind := []secret.Kind{secret.Limited, secret.Admin}[c.random.IntN(2)]
			refusal := c.ask(id, c.dialAs(name, kind), wire.ClientRequest{Method: wire.MethodStatus})
			if c.revoked[name] && !errors.Is(refusal, secret.ErrRevoked) || !c.revoked[name] && refusal != nil {
				err = errors.Join(err, fmt.Errorf("server %d, %s, revoked: %t, result: %s", id, name, c.revoked[name], fmt.Sprint(refusal)))
			}
		}
	}
	return err
}

// awaitList also waits for equal stamps, so that any one server may be lost afterwards.
func (c *guarded) awaitList() {
	testcluster.Retry(c.t, "the operator's list", c.compareList)
	testcluster.Wait(c.t, "equal lists", func() bool {
		outcomes := c.send(wire.RevokeRequest{})
		outcomes = slices.DeleteFunc(outcomes, func(o admin.RevokeOutcome) bool { return !slices.Contains(c.Running(), o.Server) })
		differs := func(o admin.RevokeOutcome) bool {
			return o.Err != nil || !bytes.Equal(o.Result.List, outcomes[0].Result.List)
		}
		return len(outcomes) == len(c.Running()) && !slices.ContainsFunc(outcomes, differs)
	})
}

func (c *guarded) anyID() oarlock.ServerID { return guardedIDs[c.random.IntN(len(guardedIDs))] }

func (c *guarded) missChange() {
	id := c.anyID()
	c.Stop(id)
	c.copies[id] = filepath.Join(c.t.TempDir(), "copy")
	require.NoError(c.t, os.CopyFS(c.copies[id], os.DirFS(c.Dir(id))))
	c.changeList()
	c.run(id)
}

// revertList puts back only the record and the file, because an old log would need a repair too.
func (c *guarded) revertList() {
	id := c.anyID()
	c.Stop(id)
	for _, pattern := range []string{"revoked", filepath.Join("snapshots", "*", revocation.RecordName+"-*")} {
		present, err := filepath.Glob(filepath.Join(c.Dir(id), pattern))
		require.NoError(c.t, err)
		for _, path := range present {
			require.NoError(c.t, os.Remove(path))
		}
		old, err := filepath.Glob(filepath.Join(cmp.Or(c.copies[id], c.t.TempDir()), pattern))
		require.NoError(c.t, err)
		for _, path := range old {
			require.NoError(c.t, os.Link(path, c.Dir(id)+strings.TrimPrefix(path, c.copies[id])))
		}
	}
	c.run(id)
}

func (c *guarded) rotate() {
	fresh := secret.New()
	for _, c.secrets = range [][]string{{fresh, c.secrets[0]}, {fresh}} {
		for _, id := range guardedIDs {
			c.Stop(id)
			c.run(id)
		}
	}
}

func (c *guarded) backUp() string {
	file := filepath.Join(c.t.TempDir(), "backup")
	testcluster.Retry(c.t, "a backup", func() error {
		_, err := c.Nodes[c.anyID()].BackupFile(c.ctx, file, oarlock.BackupOptions{})
		return err
	})
	c.backups = append(c.backups, file)
	return file
}

func (c *guarded) rollBack() {
	c.backUp()
	c.changeList()
	testcluster.Retry(c.t, "the rollback", func() error {
		return c.Any().Rollback(c.ctx, c.backups[c.random.IntN(len(c.backups))], oarlock.RollbackOptions{Scratch: c.t.TempDir()})
	})
}

// restore begins a new cluster. A server must have the list before it has data.
func (c *guarded) restore(content []byte) {
	c.Stop(c.Running()...)
	c.loseDisks(guardedIDs...)
	placeBackup(c.t, c.Dir(1), content)
	c.begin()
	require.NoError(c.t, c.compareList())
}

func (c *guarded) restoreBackup() {
	content, err := os.ReadFile(c.backUp())
	require.NoError(c.t, err)
	c.restore(content)
}

// restoreArchive takes the archive's first state, which is older than the last change of the list.
func (c *guarded) restoreArchive() {
	var first archive.Range
	testcluster.Retry(c.t, "an archived state", func() error {
		info, err := archive.Describe(c.ctx, archive.Directory(c.archive))
		if len(info.Ranges) == 0 {
			return errors.Join(err, errors.New("there is none"))
		}
		first = info.Ranges[0]
		return nil
	})
	c.changeList()
	var content bytes.Buffer
	testcluster.Retry(c.t, "the archived list", func() error {
		content.Reset()
		info, err := archive.Export(c.ctx, archive.Directory(c.archive), archive.Point{Index: first.First}, &content)
		return errors.Join(err, c.compareBackup(info))
	})
	c.restore(content.Bytes())
}

func (c *guarded) compareBackup(info backup.Info) error {
	list, err := revocation.Decode(info.Revocations)
	if slices.ContainsFunc(guardedNames, func(name string) bool { return list[name].IsRevoked() != c.revoked[name] }) {
		return fmt.Errorf("the backup has %v, and the operator %v", list, c.revoked)
	}
	return err
}

// recoverFromDirectories changes the list without a majority, so only one directory has that change.
func (c *guarded) recoverFromDirectories() {
	last := c.anyID()
	c.Stop(slices.DeleteFunc(slices.Clone(guardedIDs), func(id oarlock.ServerID) bool { return id == last })...)
	c.changeList()
	c.Stop(last)
	logs := node.LogSpec{Drivers: map[string]node.LogDriver{node.LogSegments: node.SegmentsDriver(seglog.Options{})}}
	open := func(dir string, group raft.GroupID) (*offline.Stopped, error) {
		return offline.Open(datadir.Dir(dir), c.t.TempDir(), group, logs)
	}
	r, err := offline.OpenRecovery([]string{c.Dir(1), c.Dir(2), c.Dir(3)}, offline.RecoveryOptions{Open: open})
	require.NoError(c.t, err)
	var content bytes.Buffer
	_, err = r.Backup(&content)
	require.NoError(c.t, errors.Join(err, r.Close()))
	c.restore(content.Bytes())
}

func TestRevocationsOutlastStopsOldDisksRotationsRollbacksAndRestores(t *testing.T) {
	slowtest.Mark(t)
	c := newGuarded(t, rand.New(rand.NewPCG(testcluster.Seed(t), 0)))
	steps := []func(){
		c.missChange, c.missChange, c.revertList, c.revertList, c.rotate, c.rollBack, c.restoreBackup, c.restoreArchive, c.recoverFromDirectories,
	}
	for _, i := range c.random.Perm(len(steps)) {
		t.Logf("step %d, with %v", i, c.revoked)
		c.changeList()
		c.awaitList()
		steps[i]()
		c.awaitList()
	}
}

func TestOnlyAnAdminTokenDoesMoreThanReadAndWrite(t *testing.T) {
	slowtest.Mark(t)
	c := newGuarded(t, nil)
	body, err := wire.EncodeClientValue(wire.RevokeRequest{})
	require.NoError(t, err)
	for _, r := range []wire.ClientRequest{
		{Method: wire.MethodBackupOpen}, {Method: wire.MethodFeedSnapshot}, {Method: wire.MethodSnapshot}, {Method: wire.MethodRevoke, Body: body},
	} {
		err := c.ask(1, c.dialAs("app", secret.Limited), r)
		require.ErrorIs(t, err, wire.ErrDenied, r.Method)
		require.ErrorContains(t, err, "--client app --admin")
		require.NotErrorIs(t, c.ask(1, c.dialAs("app", secret.Admin), r), wire.ErrDenied, r.Method)
	}
	app, err := client.New(client.Options{Servers: c.RunningAddresses(), Dial: c.dialAs("app", secret.Limited)})
	require.NoError(t, err)
	defer app.Close()
	_, err = c.model.Propose(c.ctx, app, "hello")
	require.NoError(t, err)

	c.Stop(1)
	withSecret := c.change
	c.change = func(o *oarlock.Options) {
		withSecret(o)
		o.Settings["rights.admin"], o.Settings["rights.read"] = "app", "board"
	}
	c.run(1)
	require.NoError(t, c.ask(1, c.dialAs("app", secret.Limited), wire.ClientRequest{Method: wire.MethodRevoke, Body: body}))
	require.ErrorIs(t, c.ask(1, c.dialAs("board", secret.Admin), wire.ClientRequest{Method: wire.MethodRevoke, Body: body}), wire.ErrDenied)
}

func TestNewMemberDoesNotHideThatTheOnlyListIsDamaged(t *testing.T) {
	slowtest.Mark(t)
	c := &guarded{listedCluster: newListedCluster(t, 1), secrets: []string{secret.New()}}
	c.change = func(o *oarlock.Options) { o.Secret = oarlock.Secret(c.secrets[0]) }
	servers, err := secret.Parse(c.secrets[0], "the test")
	require.NoError(t, err)
	body, err := wire.EncodeClientValue(wire.RevokeRequest{Names: []string{"laptop"}})
	require.NoError(t, err)
	revoke := func() {
		require.NoError(t, c.ask(1, servers.Over(new(dialer.Dialer).Dial, false), wire.ClientRequest{Method: wire.MethodRevoke, Body: body}))
	}
	askAs := func(name string) error {
		return c.ask(1, c.dialAs(name, secret.Limited), wire.ClientRequest{Method: wire.MethodStatus})
	}
	c.run(1)
	c.requireOneHistory()
	revoke()
	c.Stop(1)
	records, err := filepath.Glob(filepath.Join(c.Dir(1), "snapshots", "*", revocation.RecordName+"-*"))
	require.NoError(t, err)
	require.Len(t, records, 1)
	testcluster.Replace(t, records[0], []byte("more than the header of a record"))

	c.members = c.Members(2)
	c.run(1, 2)
	c.awaitProblem(2, "the revoked names of server 1 are damaged")
	require.ErrorIs(t, askAs("laptop"), wire.ErrBusy)
	revoke()
	c.requireOneHistory()
	require.ErrorIs(t, askAs("laptop"), secret.ErrRevoked)
	require.NoError(t, askAs("app"))
}
