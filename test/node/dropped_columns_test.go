package oarlock_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node/rollback"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// These are the releases of a move from one column of a table to another. A command stores a weight, and returns the sum
// of all weights in grams.
type (
	inKilos struct{ Kilos int }
	inBoth  struct{ Kilos, Grams int }
	inGrams struct {
		_     struct{} `oarlock:"dropped=Kilos"`
		Grams int
	}
	parcels[R weighed] struct{ Rows oarlock.Table[int, R] }
	weighed            interface{ grams() int }
)

const droppedColumn = "state.Rows[].Kilos"

func (r inKilos) grams() int { return r.Kilos * 1000 }
func (r inBoth) grams() int  { return r.Kilos*1000 + r.Grams }
func (r inGrams) grams() int { return r.Grams }

func weigh[R weighed](row func(kilos int) R) func(*parcels[R], oarlock.Entry, int) (int, error) {
	return func(s *parcels[R], _ oarlock.Entry, kilos int) (sum int, _ error) {
		s.Rows.Put(s.Rows.Len(), row(kilos))
		for _, stored := range s.Rows.All() {
			sum += stored.grams()
		}
		return sum, nil
	}
}

func convertToGrams(s *parcels[inBoth], _ oarlock.Entry) error {
	for key, row := range s.Rows.All() {
		s.Rows.Put(key, inBoth{Grams: row.grams()})
	}
	return nil
}

var (
	weighInGrams   = weigh(func(kilos int) inGrams { return inGrams{Grams: kilos * 1000} })
	releaseInKilos = oarlock.NewModel(&parcels[inKilos]{}, weigh(func(kilos int) inKilos { return inKilos{kilos} })).NotAtomic()
	releaseInBoth  = oarlock.NewModel(&parcels[inBoth]{}, weigh(func(kilos int) inBoth { return inBoth{Kilos: kilos} })).NotAtomic().
			Version(2, convertToGrams, weigh(func(kilos int) inBoth { return inBoth{Grams: kilos * 1000} }))
	releaseInGrams = oarlock.NewModel(&parcels[inGrams]{}, weighInGrams).NotAtomic().Version(2, nil, weighInGrams)
)

// parcelCluster has parcels in group 1, and perhaps in a shard.
type parcelCluster struct {
	*movingCluster
	hasShard bool
	grams    int // the right sum in each group
}

// savedParcels is a backup or an archive.
type savedParcels struct {
	path      string
	grams     int
	hasColumn bool // the column is in one of its schemas
}

func (c *parcelCluster) groups() []*client.Client {
	groups := []*client.Client{c.Any().Client()}
	if c.hasShard {
		set, err := c.Any().CreateShards(c.ctx, "parcels", oarlock.ShardOptions{Kind: "parcels", Count: 1})
		require.NoError(c.t, err)
		groups = append(groups, set.For("any"))
	}
	return groups
}

// release restarts all servers with a program, and waits until all groups have activated it.
func (c *parcelCluster) release(program func() oarlock.StateMachine, version uint64) {
	c.Stop(c.Running()...)
	c.build++
	build := c.build
	c.change = func(o *oarlock.Options) {
		o.Machine = withBuild(program(), build)
		o.Kinds = map[string]oarlock.Kind{"parcels": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return withBuild(program(), build), nil }}}
	}
	for _, m := range c.members {
		c.run(m.ID)
	}
	c.dismissDueLoss()
	for _, id := range c.Running() {
		require.NoError(c.t, c.Nodes[id].WaitReady(c.ctx))
	}
	for _, group := range c.groups() {
		testcluster.Retry(c.t, "the activation", func() error {
			status, err := group.Upgrade(c.ctx, client.UpgradeShow)
			if err == nil && (status.Version != version || status.SchemaItems != len(program().(modelMachine).Schema())) {
				err = fmt.Errorf("%+v", status)
			}
			return err
		})
	}
}

// add stores a weight in each group, and reports whether all sums are right.
func (c *parcelCluster) add(kilos int) bool {
	c.grams += kilos * 1000
	isRight := true
	for _, group := range c.groups() {
		sum, err := releaseInKilos.Propose(c.ctx, group, kilos)
		require.NoError(c.t, err)
		isRight = isRight && sum == c.grams
	}
	return isRight
}

// archiveDuring returns an archive that has begun before work, and has all of its writes.
func archiveDuring(t *testing.T, from *client.Client, groups int, work func()) (dir string) {
	dir = filepath.Join(t.TempDir(), "archive")
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() {
		ended <- archive.Run(ctx, from, archive.Directory(dir), archive.Options{Interval: 50 * time.Millisecond})
	}()
	await := func(at time.Time) {
		testcluster.Retry(t, "an archive of every group", func() error {
			info, err := archive.Describe(ctx, archive.Directory(dir))
			isBehind := func(g archive.Info) bool { return len(g.Ranges) == 0 || g.Ranges[len(g.Ranges)-1].To.Before(at) }
			if err == nil && (len(info.Others) != groups-1 || slices.ContainsFunc(append(info.Others, info), isBehind)) {
				err = fmt.Errorf("it has %+v", info)
			}
			return err
		})
	}
	await(time.Time{})
	work()
	await(time.Now())
	stop()
	require.NoError(t, <-ended)
	return dir
}

// addAndSave stores a weight, and saves the cluster in one of the three forms.
func (c *parcelCluster) addAndSave(form string, kilos int) (path string) {
	add := func() { require.True(c.t, c.add(kilos)) }
	if form != "archive" {
		add()
		return c.backUp(oarlock.BackupOptions{History: form == "history"})
	}
	groups := 1
	if c.hasShard {
		groups = 3 // with the catalog
	}
	return archiveDuring(c.t, c.Any().Client(), groups, add)
}

func (c *parcelCluster) allReports() (reports string) {
	for _, id := range c.Running() {
		reports += c.reports(id)
	}
	return reports
}

// checkRollback compares the messages of a dry run and of a rollback with what has happened to the data.
func (c *parcelCluster) checkRollback(saved savedParcels) (isLost bool) {
	var notices []string
	rolling := rollback.Rolling{Client: c.Any().Client(), WholeCluster: true, NamesDroppedFields: true}
	rolling.DryRun, rolling.Notice = true, func(message string) { notices = append(notices, message) }
	_, err := rolling.ToPath(c.ctx, saved.path)
	require.NoError(c.t, err)
	if saved.hasColumn {
		require.Contains(c.t, strings.Join(notices, "\n"), "has the field "+droppedColumn+", which the program has dropped")
	} else {
		require.NotContains(c.t, strings.Join(notices, "\n"), "dropped")
	}

	refusal := c.Any().Rollback(c.ctx, saved.path, oarlock.RollbackOptions{})
	if refusal != nil {
		require.True(c.t, saved.hasColumn, "%v", refusal)
		require.ErrorContains(c.t, refusal, "would lose the data in "+droppedColumn)
		require.NotErrorIs(c.t, refusal, client.ErrUnknown, "no group may change")
		require.NoError(c.t, c.Any().Rollback(c.ctx, saved.path, oarlock.RollbackOptions{AcceptLoss: true}))
	}
	c.grams = saved.grams
	isLost = !c.add(0)
	require.False(c.t, isLost && refusal == nil, "data is lost without consent")
	testcluster.Retry(c.t, "the reports of this rollback", func() error {
		reports := c.allReports()
		if isNamed := strings.Contains(reports, "restored without "+droppedColumn); isLost && !isNamed || !saved.hasColumn && isNamed {
			return fmt.Errorf("data is lost: %t; the reports are %q", isLost, reports)
		}
		return nil
	})
	return isLost
}

func TestRollbackNamesTheColumnWheneverItsDataIsLost(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	seed := testcluster.Seed(t)
	for run, form := range []string{"plain", "history", "archive", "plain", "history", "archive"} {
		hasShard := run >= 3
		t.Run(fmt.Sprintf("%s, shard %t", form, hasShard), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, uint64(run)))
			c := &parcelCluster{movingCluster: &movingCluster{listedCluster: newListedCluster(t, 1+r.IntN(2))}, hasShard: hasShard}
			var saved []savedParcels
			save := func(form string, hasColumn bool) {
				path := c.addAndSave(form, 1+r.IntN(9))
				saved = append(saved, savedParcels{path, c.grams, hasColumn})
			}
			c.release(releaseInKilos.New, 1)
			for range r.IntN(3) {
				require.True(t, c.add(1))
			}
			save(form, true)
			c.release(releaseInBoth.New, 2)
			save([]string{"plain", "history"}[r.IntN(2)], true)
			for _, id := range c.Running() { // The next release cannot execute the move.
				for _, group := range c.groups() {
					require.NoError(t, group.Barrier(c.ctx))
					_, err := group.TakeSnapshot(c.ctx, c.Address(id))
					require.NoError(t, err)
				}
			}
			c.release(releaseInGrams.New, 2)
			save("plain", false)
			require.Empty(t, c.allReports())
			for _, i := range r.Perm(len(saved)) {
				isLost := c.checkRollback(saved[i])
				require.False(t, isLost && !saved[i].hasColumn)
				require.True(t, isLost || i > 0 || form != "plain", "the test needs a loss")
			}
		})
	}
}

func TestRestoreNamesAColumnThatOnlyTheEntriesHaveUsed(t *testing.T) {
	slowtest.Mark(t)
	c := &parcelCluster{movingCluster: &movingCluster{listedCluster: newListedCluster(t, 1)}}
	c.release(releaseInKilos.New, 1)
	c.placeInsteadOfStore(c.addAndSave("history", 1))
	c.isLossDue = true
	c.release(releaseInGrams.New, 2)
	require.Contains(t, c.reports(1), "restored without "+droppedColumn+", which its log entries may have used in group 1")
}

// The server that replays may be the last one to execute the rollback, so its report must not wait for that.
func TestReplayIsReportedUntilItsRollbackIsCancelled(t *testing.T) {
	slowtest.Mark(t)
	c := &parcelCluster{movingCluster: &movingCluster{listedCluster: newListedCluster(t, 1)}}
	c.release(releaseInKilos.New, 1)
	file := c.addAndSave("history", 1)
	c.release(releaseInGrams.New, 2)
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	err := c.Any().Rollback(ctx, file, oarlock.RollbackOptions{AcceptLoss: true, Progress: func(_, _ int64) {
		if strings.Contains(c.reports(1), droppedColumn) {
			cancel()
		}
	}})
	require.ErrorIs(t, err, context.Canceled)
	testcluster.Wait(t, "the end of the report", func() bool { return c.reports(1) == "" })
}
