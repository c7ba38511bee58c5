package series

import (
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// pause is enough virtual time for an election, an activation with its snapshot, and a state check.
const pause = 6 * time.Second

// A rollout takes one cluster through a series of releases.
type rollout struct {
	t        *testing.T
	ctx      context.Context
	r        *rand.Rand
	series   []*program
	releases []Release // the compiled form of each program
	cluster  *servertest.Cluster
	runs     map[raft.ServerID]int // the position in series of each server's program
	alarms   []*alarms
	plain    plain
	// replays avoids clean stops, backups and requested snapshots, because they hide the faults of a replay.
	replays bool
	// uncovered has the servers on which no comparable snapshot or hash may cover the entries of another program, because
	// of a crash or a dropped field in the current release.
	uncovered   map[raft.ServerID]bool
	usedHistory bool // the current release has executed the entries of a backup

	hasAcceptedLoss bool // a rollback has dropped a field
}

// Run rolls the series of a seed out on several clusters. The file from Source calls it with the compiled programs.
func Run(t *testing.T, seed uint64, style Style, rollouts int, compiled ...func() Release) {
	for i := range uint64(rollouts) {
		t.Run(fmt.Sprint("rollout ", i), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
				defer cancel()
				o := &rollout{
					t: t, ctx: ctx, r: rand.New(rand.NewPCG(seed, i+1)), series: newSeries(seed, style),
					runs: map[raft.ServerID]int{}, replays: i%2 == 0,
				}
				for _, release := range compiled {
					o.releases = append(o.releases, release())
				}
				o.run()
			})
		})
	}
}

func (o *rollout) run() {
	first := o.series[0]
	o.cluster = servertest.Start(o.t, servertest.Options{
		Servers: pick(o.r, 1, 3, 3, 3), Seed: o.r.Uint64(), FailuresExpected: true,
		Configure: func(id raft.ServerID, options *server.Options) {
			options.Group.InternalKeepsLevel, options.Logger = o.series[o.runs[id]].level == 1, o.newLogger(id)
		},
		Machine: func(id raft.ServerID) statemachine.StateMachine { return o.newMachine(o.runs[id]) },
	})
	o.plain = plain{first, o.plain.view(first)}
	time.Sleep(pause)
	if first.level == 1 {
		o.upgrade(client.UpgradeFinalize)
	}
	o.requireLevel()
	for next := 1; next < len(o.series); next++ {
		o.uncovered, o.usedHistory = map[raft.ServerID]bool{}, false
		o.call()
		p, restore := o.series[next], o.backUp(next)
		if p.level > o.plain.active.level {
			require.Equal(o.t, p.level, o.upgrade(client.UpgradeLevel2).Level)
		}
		o.call()
		o.t.Logf("release %d, at level %d: %s", next, p.level, p.edit)
		switch {
		case p.withdrawn:
			o.withdraw(next)
		case p.cause != "":
			o.tryForbidden(next)
		default:
			o.deploy(next)
			o.requireLevel()
			restore()
			o.requireNoAlarm()
		}
	}
}

// requireLevel checks the level after a rollout. The servers of a release with level 1 keep that, and all others raise it.
func (o *rollout) requireLevel() {
	status, err := o.cluster.Client().Upgrade(o.ctx, client.UpgradeShow)
	require.NoError(o.t, err)
	want := status.LevelMax
	if o.plain.active.level == 1 {
		want = 1
	}
	require.Equal(o.t, want, status.Level, "violation: the level, which waits for %v", status.LevelBlockers)
}

func (o *rollout) newMachine(release int) statemachine.StateMachine {
	return builtMachine{o.releases[release].New().(modelMachine), uint64(release + 1)}
}

// deploy rolls out an allowed edit, with calls and faults between the steps.
func (o *rollout) deploy(next int) {
	held, order := o.r.IntN(2) == 0, o.shuffled()
	step := func(id raft.ServerID, release int) {
		o.restartWithCalls(id, release)
		if !held && !slices.ContainsFunc(order, func(id raft.ServerID) bool { return o.runs[id] != next }) {
			o.activateWithSmokeTest(id, next)
		}
		o.exercise()
	}
	if held {
		o.upgrade(client.UpgradeHold)
	}
	for i, id := range order {
		step(id, next)
		if o.r.IntN(2) == 0 {
			o.checkInactiveFields(next)
		}
		if back := order[o.r.IntN(i+1)]; o.plain.active != o.series[next] && o.r.IntN(3) == 0 {
			step(back, next-1)
			step(back, next)
		}
	}
	if held {
		written := o.checkInactiveFields(next)
		o.upgrade(client.UpgradeRelease)
		o.plain.activate(o.series[next])
		o.checkDiscarded(written)
		o.exercise()
	}
}

// activateWithSmokeTest calls the new commands of a release as soon as its last server is ready.
func (o *rollout) activateWithSmokeTest(last raft.ServerID, next int) {
	known := o.plain.active.callable()
	for o.cluster.Server(last).Barrier(o.ctx, raft.DefaultGroup) != nil {
		require.NoError(o.t, o.ctx.Err(), "violation: server %d does not become ready", last)
		time.Sleep(time.Millisecond)
	}
	o.plain.activate(o.series[next])
	for _, name := range o.plain.active.callable() {
		if !slices.Contains(known, name) {
			o.callByName(o.cluster, next, name, &o.plain)
		}
	}
	time.Sleep(pause)
}

// tryForbidden rolls out a forbidden edit until a server names the cause. It makes no calls, because their results are
// undefined.
func (o *rollout) tryForbidden(next int) {
	time.Sleep(pause) // After the last state check, only a peer with a comparable hash protects an entry.
	cause := regexp.MustCompile(o.series[next].cause)
	for _, id := range append(o.shuffled(), 1) { // The last restart follows the activation.
		err := o.restart(id, next)
		time.Sleep(pause)
		if report := fmt.Sprint(err, o.reports()); cause.MatchString(report) {
			o.t.Log("reported:", report)
			return
		}
		require.NoError(o.t, err, "violation: server %d does not name the cause", id)
		o.compare()
	}
}

// withdraw runs a release on every server under a hold, and goes back. The release must not have destroyed any data.
func (o *rollout) withdraw(next int) {
	o.upgrade(client.UpgradeHold)
	for _, release := range []int{next, next - 1} {
		for _, id := range o.shuffled() {
			require.NoError(o.t, o.restart(id, release))
			require.NoError(o.t, o.cluster.Settle(o.ctx))
			require.NoError(o.t, o.cluster.Server(id).TakeSnapshot(o.ctx, raft.DefaultGroup))
		}
	}
	o.compareStates()
}

// exercise makes some calls, may cause a fault, and compares every replica with the plain value.
func (o *rollout) exercise() {
	o.call()
	switch id, fault := pick(o.r, o.cluster.IDs()...), o.r.IntN(8); {
	case fault == 0:
		o.restartWithCalls(id, o.runs[id])
	case fault == 1 && !o.replays:
		o.t.Logf("server %d takes a snapshot", id)
		o.compare()
		require.NoError(o.t, o.cluster.Server(id).TakeSnapshot(o.ctx, raft.DefaultGroup))
	case fault == 2:
		time.Sleep(pause)
	case fault >= 6 && len(o.cluster.IDs()) > 1:
		o.compare()
		o.replaceDisk(id)
	}
	o.compare()
}

// call executes commands through the program of any server.
func (o *rollout) call() {
	for range 1 + o.r.IntN(3) {
		o.callOnce(o.cluster, o.runs[pick(o.r, o.cluster.IDs()...)], &o.plain)
	}
}

func (o *rollout) callOnce(to proposer, release int, want *plain) {
	o.callByName(to, release, pick(o.r, want.active.callable()...), want)
}

func (o *rollout) callByName(to proposer, release int, name string, want *plain) {
	row, n := o.r.IntN(rows), o.r.IntN(100)
	got, err := o.releases[release].Commands[name](o.ctx, to, row, n)
	require.NoError(o.t, err, "%q", o.reports())
	require.Equal(o.t, want.run(want.active.latest().bodies[name], row, n), got, "violation: the result of %s", name)
}

func (o *rollout) compare() {
	o.compareStates()
	require.Empty(o.t, o.reports(), "violation: a false report")
}

func (o *rollout) compareStates() {
	for _, id := range o.cluster.IDs() {
		got, err := o.read(id)
		require.NoError(o.t, err, "violation: server %d serves no read: %q", id, o.reports())
		require.Equal(o.t, fmt.Sprint(o.plain.view(o.series[o.runs[id]])), string(got), "violation: the state of server %d: %q", id, o.reports())
		got, err = o.cluster.Server(id).QueryLocal(o.ctx, raft.DefaultGroup, o.releases[o.runs[id]].VersionQuery)
		require.NoError(o.t, err)
		require.Regexp(o.t, fmt.Sprintf("version %d$", len(o.plain.active.versions)), string(got), "violation: the query of server %d", id)
	}
}

func (o *rollout) read(id raft.ServerID) ([]byte, error) {
	if err := o.cluster.Settle(o.ctx); err != nil {
		return nil, err
	}
	return o.cluster.Server(id).QueryLocal(o.ctx, raft.DefaultGroup, nil)
}

// reports returns the failures and problems of all servers.
func (o *rollout) reports() (all []string) {
	for _, err := range o.cluster.Failures() {
		all = append(all, err.Error())
	}
	for _, id := range o.cluster.IDs() {
		if s := o.cluster.Server(id); s != nil {
			all = append(all, s.Status().Troubles...)
		}
	}
	return all
}

func (o *rollout) shuffled() []raft.ServerID {
	ids := o.cluster.IDs()
	o.r.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	return ids
}

func (o *rollout) upgrade(action client.UpgradeAction) client.UpgradeStatus {
	o.t.Log("upgrade action", action)
	status, err := o.cluster.Client().Upgrade(o.ctx, action)
	require.NoError(o.t, err)
	time.Sleep(pause)
	return status
}

func (o *rollout) restart(id raft.ServerID, release int) error {
	o.stop(id, release)
	return o.cluster.Start(id)
}

// restartWithCalls lets the other servers execute commands while the server is down.
func (o *rollout) restartWithCalls(id raft.ServerID, release int) {
	o.stop(id, release)
	if len(o.cluster.IDs()) > 1 {
		o.call()
	}
	require.NoError(o.t, o.cluster.Start(id), "violation: server %d does not start", id)
}

// stop ends a server, and installs a release on it.
func (o *rollout) stop(id raft.ServerID, release int) {
	stop, how := o.cluster.Crash, "crashes"
	crashes := o.replays || o.r.IntN(2) == 0
	if crashes || len(o.series[release].dropped) != len(o.series[o.runs[id]].dropped) {
		o.uncovered[id] = true
	}
	if !crashes {
		stop, how = o.cluster.Stop, "stops"
	}
	o.t.Logf("server %d %s, and starts release %d", id, how, release)
	require.NoError(o.t, stop(id))
	o.runs[id] = release
}

func (o *rollout) replaceDisk(id raft.ServerID) {
	o.t.Logf("server %d loses its disk", id)
	require.NoError(o.t, o.cluster.Crash(id))
	time.Sleep(pause) // The leader refuses to replace a store that it has just seen.
	member, err := o.cluster.Replace(id)
	require.NoError(o.t, err)
	require.NoError(o.t, o.cluster.Start(id))
	_, err = o.cluster.Client().ChangeMembership(o.ctx, raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeReplace, Member: member}}})
	require.NoError(o.t, err, "violation: server %d cannot join: %q", id, o.reports())
}
