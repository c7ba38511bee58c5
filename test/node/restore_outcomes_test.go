package oarlock_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// restoreReports returns what the server at an address reports about backups, one report a line.
func restoreReports(t *testing.T, address string) string {
	c, err := client.New(client.Options{Servers: []string{address}})
	require.NoError(t, err)
	defer c.Close()
	var status client.Status
	testcluster.Retry(t, "a status", func() (err error) {
		status, err = c.ServerStatus(testcluster.Context(t), address)
		return err
	})
	for _, report := range status.RestoreReports {
		require.NotContains(t, status.Troubles, report)
		require.NotContains(t, status.Notes, report)
	}
	return strings.Join(status.RestoreReports, "\n")
}

func awaitRestoreReport(t *testing.T, address string, words ...string) {
	t.Helper()
	testcluster.Retry(t, "a report about a backup", func() error {
		reports := restoreReports(t, address)
		for _, word := range words {
			if !strings.Contains(reports, word) {
				return fmt.Errorf("%q lacks %q", reports, word)
			}
		}
		return nil
	})
}

func (c *listedCluster) reports(id oarlock.ServerID) string {
	return restoreReports(c.t, c.Address(id))
}

// sharedLog collects the log lines of several servers.
type sharedLog struct {
	mu    sync.Mutex
	lines strings.Builder
}

func (l *sharedLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lines.Write(p)
}

func (l *sharedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lines.String()
}

func (l *sharedLog) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// sourceIn returns how a report names a backup.
func sourceIn(t *testing.T, content []byte) string {
	info, err := backup.Check(bytes.NewReader(content))
	require.NoError(t, err)
	return fmt.Sprintf("%s, taken at %s", info.Cluster, info.Taken.Format(time.RFC3339))
}

func TestRestoredClusterNamesItsBackupUntilTheNextOne(t *testing.T) {
	c := newListedCluster(t, 1)
	saved := c.runAndBackUp(1)
	c.loseDisks(1)
	placeBackup(t, c.Dir(1), saved)
	var log sharedLog
	c.change = func(o *oarlock.Options) { o.Cluster, o.Logger = "production", log.logger() }
	want := "from a backup of another cluster, " + sourceIn(t, saved)
	for range 2 {
		c.run(1)
		c.requireOneHistory()
		require.Contains(t, c.reports(1), want)
		require.NotContains(t, c.reports(1), "not restored")
		c.Stop(1)
	}
	c.runAndBackUp(1)
	c.run(1)
	require.Empty(t, c.reports(1))
	c.Stop(1)
	require.Equal(t, 3, strings.Count(log.String(), want), "each start before the backup logs the line")
}

func TestRestoreOfABackupSetIsReportedForADay(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 1, nil)
	c.create("users", 2)
	file := filepath.Join(t.TempDir(), "backup")
	_, err := c.Nodes[1].BackupFile(c.ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	c.Stop(1)
	require.NoError(t, os.RemoveAll(c.Dir(1)))
	content, err := os.ReadFile(file)
	require.NoError(t, err)
	c.tune = func(o *oarlock.Options) { o.Cluster = "restored" }
	c.Add(1)(oarlock.Restore(c.options(1), file))
	require.Contains(t, restoreReports(t, c.Address(1)), sourceIn(t, content))
	c.Stop(1)

	record := filepath.Join(c.Dir(1), "replaced")
	text, err := os.ReadFile(record)
	require.NoError(t, err)
	yesterday := time.Now().Add(-24 * time.Hour).Format(time.RFC3339)
	before, _, _ := strings.Cut(string(text), `"restored":`)
	require.NoError(t, os.WriteFile(record, []byte(before+`"restored":"`+yesterday+`"}`), 0o600))
	placeBackup(t, c.Dir(1), content)
	c.start(1)
	require.Empty(t, restoreReports(t, c.Address(1)), "the file that is left over has been restored")
}

func TestBackupBesideAStoreIsRefusedUnlessItWasRestored(t *testing.T) {
	c := newListedCluster(t, 1)
	saved := c.runAndBackUp(1)
	file := placeBackup(t, c.Dir(1), saved)
	c.Add(1)(oarlock.Start(c.options(1)))
	awaitRestoreReport(t, c.Address(1), file+" was not restored, because only a server that starts from a list")
	c.Stop(1)

	for range 2 {
		_, err := oarlock.Run(c.ctx, c.options(1), c.members...)
		require.ErrorContains(t, err, file+" lies beside a store")
	}
	require.NoError(t, os.Remove(file))
	c.run(1)
	require.Empty(t, c.reports(1))
	c.Stop(1)

	c.loseDisks(1)
	for range 2 {
		placeBackup(t, c.Dir(1), saved)
		c.run(1)
		c.requireOneHistory()
		c.Stop(1)
	}
	placeBackup(t, c.Dir(1), saved)
	c.run(1)
	require.Contains(t, c.reports(1), "an earlier restore has created from the same backup")
}

func TestOnlyACopyOfAnotherBackupIsReportedAfterARestore(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 3)
	older, saved := c.runAndBackUp(1, 2, 3), c.runAndBackUp(1, 2, 3)
	c.loseDisks(1, 2, 3)
	placeBackup(t, c.Dir(1), saved)
	placeBackup(t, c.Dir(2), saved)
	placeBackup(t, c.Dir(3), older)
	var log sharedLog
	c.change = func(o *oarlock.Options) { o.Logger = log.logger() }
	c.run(1, 2, 3)
	c.requireOneHistory()
	awaitRestoreReport(t, c.Address(3), "was not restored, because the server has joined a cluster")
	require.Empty(t, c.reports(2))
	c.Stop(1, 2, 3)
	require.Equal(t, 1, strings.Count(log.String(), "was not restored"))
}

func TestBackupUnderAnotherNameKeepsAServerWithoutAStoreWaiting(t *testing.T) {
	c := newListedCluster(t, 1)
	saved := c.runAndBackUp(1)
	c.loseDisks(1)
	c.count, c.change = 0, func(o *oarlock.Options) { o.NoBootstrap = true }
	c.run(1)
	file := filepath.Join(c.Dir(1), "monday")
	require.NoError(t, os.Rename(placeBackup(t, t.TempDir(), saved), mkdirFor(t, file)))
	require.NoError(t, os.WriteFile(filepath.Join(c.Dir(1), "notes.backup"), []byte("this is a text, and no backup"), 0o600))
	awaitRestoreReport(t, c.Address(1), file+" was not restored", "restore.backup")
	c.Stop(1)

	c.change = func(*oarlock.Options) {}
	c.run(1)
	c.awaitProblem(1, "begins no empty cluster: the backup "+file+" was not restored")
	require.NoDirExists(t, filepath.Join(c.Dir(1), "log"))
	require.NotContains(t, c.reports(1), "notes.backup")
	aside := filepath.Join(t.TempDir(), "aside")
	require.NoError(t, os.Rename(file, aside))
	c.requireOneHistory()
	c.Stop(1)
	require.NoError(t, os.Rename(aside, file))
	c.run(1)
	require.Empty(t, c.reports(1), "an operator may keep backups in the directory")
	require.FileExists(t, file)
}

func mkdirFor(t *testing.T, file string) string {
	require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o700))
	return file
}

// slowlyRestored is a state machine whose server cannot lead until a channel is closed.
type slowlyRestored struct {
	modelMachine
	proceed <-chan struct{}
}

func (m slowlyRestored) Apply(e oarlock.Entry) []byte {
	<-m.proceed
	return m.modelMachine.Apply(e)
}

func TestOrdinaryRestoreLogsNoAdviceForLostServers(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 3)
	saved := c.runAndBackUp(1, 2, 3)
	c.loseDisks(1, 2, 3)
	placeBackup(t, c.Dir(1), saved)
	var log sharedLog
	proceed := make(chan struct{})
	release := sync.OnceFunc(func() { close(proceed) })
	defer release()
	c.change = func(o *oarlock.Options) {
		o.NoBootstrap, o.Logger, o.Machine = true, log.logger(), slowlyRestored{o.Machine.(modelMachine), proceed}
	}
	c.run(2, 3)
	c.awaitProblem(2, "start server 1")
	c.run(1)
	c.awaitProblem(2, "waiting for server 1 to start the restored cluster")
	release()
	c.requireOneHistory()
	c.Stop(1, 2, 3)
	require.NotContains(t, log.String(), "oarlock recover")
	require.NotContains(t, log.String(), "member add")
}

// These are the releases of a move from a map into a table, as docs/go/tables.md describes it.
type (
	beforeMove struct{ Old map[int]bool }
	duringMove struct {
		Old  map[int]bool
		Rows oarlock.Table[int, bool]
	}
	afterMove struct {
		_    struct{} `oarlock:"dropped=Old"`
		Rows oarlock.Table[int, bool]
	}
)

func addToMap(s *duringMove, _ oarlock.Entry, key int) (int, error) {
	s.Old[key] = true
	return len(s.Old), nil
}

func addToTable(s *duringMove, _ oarlock.Entry, key int) (int, error) {
	s.Rows.Put(key, true)
	return len(s.Old) + s.Rows.Len(), nil
}

func addAfterMove(s *afterMove, _ oarlock.Entry, key int) (int, error) {
	s.Rows.Put(key, true)
	return s.Rows.Len(), nil
}

func moveRecords(most int) func(*duringMove, oarlock.Entry) error {
	return func(s *duringMove, _ oarlock.Entry) error {
		for key := range most {
			if s.Old[key] {
				s.Rows.Put(key, true)
				delete(s.Old, key)
			}
		}
		return nil
	}
}

// movingCluster is a cluster whose releases move ten records.
type movingCluster struct {
	*listedCluster
	log   sharedLog
	build uint64

	isLossDue bool // the next start restores a backup, and loses some of its data
}

var (
	releaseWithMap = oarlock.NewModel(&beforeMove{map[int]bool{}}, func(s *beforeMove, _ oarlock.Entry, key int) (int, error) {
		s.Old[key] = true
		return len(s.Old), nil
	}).NotAtomic()
	releaseThatMoves   = oarlock.NewModel(&duringMove{Old: map[int]bool{}}, addToMap).NotAtomic().Version(2, moveRecords(4), addToTable)
	releaseThatEnds    = oarlock.NewModel(&duringMove{Old: map[int]bool{}}, addToMap).NotAtomic().Version(2, moveRecords(4), addToTable).Version(3, moveRecords(10), nil)
	releaseThatDrops   = oarlock.NewModel(&afterMove{}, addAfterMove).NotAtomic().Version(2, nil, nil).Version(3, nil, nil)
	releaseThatRefuses = oarlock.NewModel(&afterMove{}, addAfterMove).NotAtomic().Since(3)
)

// deploy restarts all servers with a program, and waits until its version and its schema are active.
func (c *movingCluster) deploy(program func() oarlock.StateMachine, version uint64) {
	c.Stop(c.Running()...)
	c.build++
	c.change = func(o *oarlock.Options) { o.Machine, o.Logger = withBuild(program(), c.build), c.log.logger() }
	for _, m := range c.members {
		c.run(m.ID)
	}
	c.dismissDueLoss()
	testcluster.Retry(c.t, "the activation", func() error {
		status, err := c.Any().Upgrade(c.ctx, client.UpgradeShow)
		if err == nil && (status.Version != version || status.SchemaItems != len(program().(modelMachine).Schema())) {
			err = fmt.Errorf("%+v", status)
		}
		return err
	})
	for _, id := range c.Running() {
		require.NoError(c.t, c.Nodes[id].WaitReady(c.ctx))
	}
}

// dismissDueLoss requires that the restored server serves nothing, and then accepts its state.
func (c *movingCluster) dismissDueLoss() {
	if !c.isLossDue {
		return
	}
	c.isLossDue = false
	testcluster.Wait(c.t, "the report of the loss", func() bool {
		return strings.Contains(fmt.Sprint(c.Nodes[1].Status().Problems), "the restore has lost the data in")
	})
	server, err := client.New(client.Options{Servers: []string{c.Address(1)}})
	require.NoError(c.t, err)
	defer server.Close()
	status, err := server.Status(c.ctx)
	require.NoError(c.t, err)
	require.True(c.t, status.Groups[0].Checks.Quarantined)
	testcluster.Retry(c.t, "the dismissal", func() error {
		_, err := server.Check(c.ctx, client.CheckDismiss)
		return err
	})
}

// records adds the record 9, and returns the number of all.
func (c *movingCluster) records() int {
	count, err := releaseWithMap.Propose(c.ctx, c.Any(), 9)
	require.NoError(c.t, err)
	return count
}

func (c *movingCluster) backUp(o oarlock.BackupOptions) (file string) {
	file = filepath.Join(c.t.TempDir(), "backup")
	_, err := c.Any().BackupFile(c.ctx, file, o)
	require.NoError(c.t, err)
	return file
}

// newMovedCluster returns a cluster that has ended the move, with backups from before, during and after it.
func newMovedCluster(t *testing.T, size int) (c *movingCluster, before, during, after string) {
	c = &movingCluster{listedCluster: newListedCluster(t, size)}
	c.deploy(releaseWithMap.New, 1)
	for key := range 10 {
		_, err := releaseWithMap.Propose(c.ctx, c.Any(), key)
		require.NoError(t, err)
	}
	before = c.backUp(oarlock.BackupOptions{})
	c.deploy(releaseThatMoves.New, 2)
	during = c.backUp(oarlock.BackupOptions{})
	c.deploy(releaseThatEnds.New, 3)
	return c, before, during, c.backUp(oarlock.BackupOptions{})
}

func TestRollbackReportsDroppedDataButALaterStartOrJoinDoesNot(t *testing.T) {
	slowtest.Mark(t)
	c, before, during, after := newMovedCluster(t, 2)
	c.deploy(releaseThatDrops.New, 3)
	require.Empty(t, c.reports(1)+c.reports(2))
	for file, report := range map[string]string{before: "state.Old, which had 10 elements", during: "state.Old, which had 6 elements"} {
		require.ErrorContains(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{}), "would lose the data in state.Old (elements: ")
		require.NoError(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{AcceptLoss: true}))
		for _, id := range c.Running() {
			awaitRestoreReport(t, c.Address(id), report)
			require.Empty(t, c.Nodes[id].Status().Problems)
		}
	}
	require.NoError(t, c.Any().Rollback(c.ctx, after, oarlock.RollbackOptions{}))
	require.Equal(t, 10, c.records())
	testcluster.Wait(t, "the end of the reports", func() bool { return c.reports(1)+c.reports(2) == "" })

	require.NoError(t, c.Any().Rollback(c.ctx, before, oarlock.RollbackOptions{AcceptLoss: true}))
	awaitRestoreReport(t, c.Address(1), "10 elements")
	awaitRestoreReport(t, c.Address(2), "10 elements")
	c.members = c.Members(3)
	c.deploy(releaseThatDrops.New, 3)
	require.Empty(t, c.reports(1)+c.reports(2)+c.reports(3))
	c.Stop(1, 2, 3)
	require.Equal(t, 6, strings.Count(c.log.String(), "restored without state.Old"), "two servers log three rollbacks")
}

// placeInsteadOfStore prepares the restore of a cluster of one server.
func (c *movingCluster) placeInsteadOfStore(file string) {
	content, err := os.ReadFile(file)
	require.NoError(c.t, err)
	c.Stop(1)
	c.loseDisks(1)
	placeBackup(c.t, c.Dir(1), content)
}

func TestRestoreAndReplayReportDroppedData(t *testing.T) {
	slowtest.Mark(t)
	c, before, _, after := newMovedCluster(t, 1)
	c.placeInsteadOfStore(before)
	c.deploy(releaseWithMap.New, 1)
	withEntries := c.backUp(oarlock.BackupOptions{History: true}) // It begins at the restored snapshot, and has no command.
	info, err := backup.CheckFile(withEntries)
	require.NoError(t, err)
	require.Greater(t, info.Last, info.Snapshot.Index)

	const report = "state.Old, which had 10 elements in group 1,"
	c.placeInsteadOfStore(before)
	c.isLossDue = true
	c.deploy(releaseThatDrops.New, 3)
	require.Contains(t, c.reports(1), report)
	require.Empty(t, c.Any().Status().Problems)

	c.placeInsteadOfStore(after)
	c.deploy(releaseThatDrops.New, 3)
	require.NotContains(t, c.reports(1), "state.Old")
	testcluster.Retry(t, "a cluster time past the backup's", func() error {
		return c.Any().Rollback(c.ctx, withEntries, oarlock.RollbackOptions{AcceptLoss: true})
	})
	awaitRestoreReport(t, c.Address(1), report)
	for _, machine := range []oarlock.StateMachine{nil, releaseThatDrops.New()} {
		err := c.Any().Rollback(c.ctx, withEntries, oarlock.RollbackOptions{Machine: machine})
		require.ErrorContains(t, err, "would lose the data in state.Old (elements: 10)")
	}
}

func TestVersionThatEndsAMoveLetsSinceRefuseEarlierBackups(t *testing.T) {
	slowtest.Mark(t)
	c, before, during, after := newMovedCluster(t, 1)
	c.deploy(releaseThatRefuses.New, 3)
	for _, file := range []string{before, during} {
		require.ErrorContains(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{}), "start a program that also implements version")
	}
	require.NoError(t, c.Any().Rollback(c.ctx, after, oarlock.RollbackOptions{}))
	require.Equal(t, 10, c.records())
	require.Empty(t, c.reports(1))

	c.placeInsteadOfStore(during)
	n, err := oarlock.Run(c.ctx, c.options(1), c.members...)
	if err == nil {
		err = errors.Join(n.WaitReady(c.ctx), n.Close())
	}
	require.ErrorContains(t, err, "version 2")
	c.deploy(releaseThatEnds.New, 3)
	require.Equal(t, 10, c.records(), "the refusal has left the restored store intact")
}
