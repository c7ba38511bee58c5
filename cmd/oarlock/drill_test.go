package main

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// These environment variables control TestDrill. They set its duration, its seed, the name of one application, and a
// substring that selects operations by name.
const (
	drillVariable     = "OARLOCK_DRILL"
	drillSeedVariable = "OARLOCK_DRILL_SEED"
	drillAppVariable  = "OARLOCK_DRILL_APP"
	drillOnlyVariable = "OARLOCK_DRILL_ONLY"
)

// drillPartMax limits the time for which one ledger is kept. Every write makes the state longer and the checks slower.
const drillPartMax = 5 * time.Minute

// With OARLOCK_DRILL=30m, this test takes backups of real servers, restores them, rolls back, repairs and recovers, in
// random order and during faults. The applications take turns. Every state is compared with the writers' ledger.
func TestDrill(t *testing.T) {
	duration, err := time.ParseDuration(os.Getenv(drillVariable))
	if err != nil || duration <= 0 {
		t.Skip("make long RUN=drill")
	}
	apps := []drillApplication{drillKV, drillModel, drillPython}
	if name := os.Getenv(drillAppVariable); name != "" {
		apps = slices.DeleteFunc(apps, func(app drillApplication) bool { return app.name != name })
		require.NotEmpty(t, apps, "the application is kv, model or python, not %q", name)
	}
	programs := make([]string, len(apps))
	for i, app := range apps {
		programs[i] = app.build(t)
	}
	seed, tally := seedFrom(t, drillSeedVariable), drillTally{}
	parts := len(apps) * (1 + int((duration-1)/drillPartMax)/len(apps))
	for part := 0; part < parts && !t.Failed(); part++ {
		app, program := apps[part%len(apps)], programs[part%len(apps)]
		t.Run(app.name, func(t *testing.T) {
			d := newDrill(t, seed+uint64(part), app, program, tally, false)
			for time.Since(d.began) < duration/time.Duration(parts) {
				d.step()
			}
			d.finish()
		})
	}
	tally.judge(t)
}

// This short form of TestDrill runs each operation once on the key-value store, with short faults.
func TestEveryRestoredStateAgreesWithTheLedger(t *testing.T) {
	t.Parallel()
	app := drillKV
	app.ballast = nil
	d := newDrill(t, seedFrom(t, drillSeedVariable), app, binary, drillTally{}, true)
	for range d.operations.kinds {
		d.step()
	}
	d.finish()
	d.tally.judge(t)
}

// drill is the state of one run. A restore or a recovery replaces the embedded cluster.
type drill struct {
	*soak
	t       *testing.T
	app     drillApplication
	program string
	short   bool
	began   time.Time
	ledger  *ledger
	tally   drillTally
	// durations has the time that each command last took, so that faults and signals can hit any of its stages.
	durations map[string]time.Duration

	operations, faults *soakPlan
	steps              uint64
	fault              soakFault  // of the current step
	random             *rand.Rand // for the other choices of the current step
	details            []string   // of the current step, for the log

	scratch     *soak        // a cluster of one server, into which backups are restored
	points      []drillPoint // verified states to which the running cluster can go back
	lastBackup  string       // the newest backup file of the running cluster
	archive     drillArchive
	stopWriters func()
	noSlowDisks error    // why this system cannot slow a disk down
	diskDelays  sync.Map // the delay of each sync, by server id
}

// drillOperation is something that an operator does. Most operations inject the step's fault while they run.
func drillOperation(d *drill, name string, heavy bool, run func()) soakKind {
	return soakKind{name: name, heavy: heavy, inject: func(*soak, soakFault) func() { run(); d.settle(); return nil }}
}

func newDrill(t *testing.T, seed uint64, app drillApplication, program string, tally drillTally, short bool) *drill {
	skipIfShort(t)
	d := &drill{t: t, app: app, program: program, short: short, ledger: newLedger(), tally: tally, began: time.Now()}
	d.random, d.durations = rand.New(rand.NewPCG(seed, 0)), make(map[string]time.Duration)
	operations := []soakKind{
		drillOperation(d, "backup", false, func() { d.backUp(false) }),
		drillOperation(d, "backup with history", false, func() { d.backUp(true) }),
		drillOperation(d, "backup from a deposed leader", false, d.backUpFromDeposedLeader),
		drillOperation(d, "backup from a server that was down", false, d.backUpAfterDowntime),
		drillOperation(d, "archive", false, d.restoreFromArchive),
		drillOperation(d, "rollback", false, d.rollBack),
		drillOperation(d, "restore", true, d.restoreCluster),
		drillOperation(d, "repair", false, d.repair),
		drillOperation(d, "recover", false, d.recoverCluster),
		drillOperation(d, "replace a disk", true, d.replaceDisk),
		// These occur more often, so that a cluster collects a longer past before it is replaced.
		drillOperation(d, "backup with history", true, func() { d.backUp(true) }),
		drillOperation(d, "archive", true, d.restoreFromArchive),
		drillOperation(d, "archive", true, d.restoreFromArchive),
		drillOperation(d, "rollback", true, d.rollBack),
	}
	faults := slices.Concat(soakCuts, soakProcesses, d.slowDisks())
	only := os.Getenv(drillOnlyVariable)
	operations = slices.DeleteFunc(operations, func(k soakKind) bool { return short && k.heavy || !strings.Contains(k.name, only) })
	require.NotEmpty(t, operations, "no operation has %q in its name", only)
	faults = slices.DeleteFunc(faults, func(k soakKind) bool {
		return short && k.heavy || k.whyUnavailable != nil && k.whyUnavailable(nil) != ""
	})
	d.operations, d.faults = newSoakPlan(seed, operations), newSoakPlan(^seed, faults)

	d.scratch = d.newCluster(1)
	d.soak = d.newCluster(3)
	d.mustRun("init", d.path)
	for _, id := range d.members {
		d.start(id)
	}
	if app.ballast != nil {
		require.NoError(t, d.withAdminClient(func(cl *client.Client) error {
			eventually(t, "the state is enlarged", func() error { _, err := cl.Propose(t.Context(), app.ballast); return err })
			return nil
		}))
	}
	d.startWriters()
	t.Cleanup(func() { d.stopWriters() })
	d.startArchiver()
	d.settle()
	d.awaitArchive()
	return d
}

// newCluster configures a cluster with a new id. Its servers keep between a few seconds and some minutes of the log.
func (d *drill) newCluster(servers int) *soak {
	s := newSoakCluster(d.t, d.random.Uint64(), servers, func(c *config.Config) {
		c.Snapshots.LogBytes, c.Snapshots.KeepBytes = 8<<10<<d.random.IntN(4), 32<<10<<d.random.IntN(6)
		if servers > 1 {
			d.configureArchive(c)
		}
	})
	s.program = d.program
	if servers > 1 && d.noSlowDisks == nil {
		s.launch = func(id raft.ServerID, cmd *exec.Cmd) error {
			return startWithSlowDisk(cmd, func() time.Duration {
				stored, _ := d.diskDelays.Load(id)
				delay, _ := stored.(time.Duration)
				return delay
			})
		}
	}
	return s
}

// slowDisks returns the faults that delay every sync of a disk, if this system can do that.
func (d *drill) slowDisks() []soakKind {
	probe := exec.Command("sync", os.DevNull)
	if d.noSlowDisks = startWithSlowDisk(probe, func() time.Duration { return 0 }); d.noSlowDisks != nil {
		d.t.Logf("skipped: slow disks: %v", d.noSlowDisks)
		return nil
	}
	_ = probe.Wait() // Only the start matters.
	one := soakKind{name: "a slow disk", durationMax: 4 * time.Second, inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		s.addNote("server %d", id)
		return d.slowDown(time.Duration(f.random*float64(f.duration)), id)
	}}
	all := soakKind{name: "slow disks", durationMax: 4 * time.Second, inject: func(s *soak, f soakFault) func() {
		return d.slowDown(time.Duration(f.random*float64(f.duration/10)), s.members...)
	}}
	return []soakKind{one, one, all}
}

// slowDown delays every sync of the servers' disks until heal is called.
func (d *drill) slowDown(delay time.Duration, ids ...raft.ServerID) (heal func()) {
	for _, id := range ids {
		d.diskDelays.Store(id, delay)
	}
	return d.diskDelays.Clear
}

// step runs the next operation. Its choices depend only on the seed and on the number of the step.
func (d *drill) step() {
	operation := d.operations.next()
	d.steps++
	d.fault, d.details = d.faults.next(), nil
	d.random = rand.New(rand.NewPCG(uint64(operation.random*(1<<53)), d.steps))
	if d.short {
		d.fault.duration /= 4
	}
	began := time.Now()
	defer func() {
		d.t.Logf("%s %5.1f s  %-34s %s", began.Format(clockFormat), time.Since(began).Seconds(), operation, strings.Join(d.details, "; "))
	}()
	operation.kind.inject(d.soak, operation)
	fulls := d.describeArchive().Fulls
	d.observe()
	d.verifyFullBackups(fulls)
}

func (d *drill) detail(format string, a ...any) {
	d.details = append(d.details, fmt.Sprintf(format, a...))
}

// between returns a random duration that is less than limit.
func (d *drill) between(limit time.Duration) time.Duration {
	return time.Duration(d.random.Float64() * float64(limit))
}

// settle waits until every member is a voter and has caught up, and writes are acknowledged.
func (d *drill) settle() {
	d.t.Helper()
	var commit raft.Index
	eventually(d.t, "the cluster is healthy", func() (err error) {
		d.requireRunning()
		if commit, err = d.checkMembers(commit); err != nil {
			sleep(d.t.Context(), 50*time.Millisecond) // Each question costs a TLS handshake.
		}
		return err
	})
	d.awaitWrites()
}

// checkMembers returns an error unless every member is a voter, has a leader, and has executed the target entry. If
// target is 0, it chooses the highest commit index. It returns the target.
func (d *drill) checkMembers(target raft.Index) (raft.Index, error) {
	var commit, applied []raft.Index
	for _, id := range d.members {
		status, err := d.status(id)
		if err != nil || len(status.Groups) != 1 {
			return target, fmt.Errorf("server %d has %d groups: %w", id, len(status.Groups), err)
		}
		g := status.Groups[0]
		if m := g.Membership; g.Leader == 0 || m.Index > g.Commit || m.Membership.Changing() || !m.Membership.IsVoter(id, status.Store) {
			return target, fmt.Errorf("server %d: %+v", id, g)
		}
		commit, applied = append(commit, g.Commit), append(applied, g.Applied)
	}
	if target = cmp.Or(target, slices.Max(commit)); slices.Min(applied) < target {
		return target, fmt.Errorf("the servers have executed %v of %d entries", applied, target)
	}
	return target, nil
}

// finish checks the final state and stops the cluster.
func (d *drill) finish() {
	d.retire()
	now := time.Now()
	d.t.Logf("%d steps, %d timelines; writes: %d acknowledged, %d refused, %d unknown", d.steps, len(d.ledger.timelines),
		d.ledger.count(writeAcknowledged, d.began, now), d.ledger.count(writeRefused, d.began, now),
		d.ledger.count(writeUnknown, d.began, now))
}

// restartAll kills and starts all servers. Afterwards, the outcome of every earlier request is final.
func (d *drill) restartAll() {
	for _, id := range d.members {
		d.nodes[id].kill()
	}
	for _, id := range d.members {
		d.start(id)
	}
}

// retire stops the writers, compares the running cluster with the ledger for the last time, and deletes the cluster.
func (d *drill) retire() {
	d.stopWriters()
	d.restartAll()
	d.observe()
	d.discard(d.soak)
	d.closeArchive()
}

// discard kills the servers of a cluster and deletes their data. None of them may have reported a difference.
func (d *drill) discard(s *soak) {
	for _, log := range s.logs {
		requireNoDivergenceLogged(d.t, log.String())
	}
	for id, n := range s.nodes {
		n.kill()
		require.NoError(d.t, os.RemoveAll(s.dataDir(id)))
	}
	clear(s.nodes)
	s.logs = nil
}

// drillResult is the outcome of an `oarlock` command.
type drillResult struct {
	code   int // -1 if a signal has ended the command
	output string
	during cut
	signal os.Signal // that the drill has sent, or nil
}

// begin starts a command. The function that it returns waits for the result.
func (d *drill) begin(s *soak, args ...string) (p *testNode, await func() drillResult) {
	cmd := exec.Command(binary, s.withTLSFlags(args...)...)
	from := time.Now()
	p = runInBackground(d.t, cmd, cmd.Start)
	d.t.Cleanup(p.kill)
	return p, func() drillResult {
		r := drillResult{code: p.awaitExit(), output: p.log.String(), during: cut{from: from, to: time.Now()}}
		require.NotEqual(d.t, exitUsage, r.code, "oarlock %q: %s", args, r.output) // A crash has this status too.
		if r.code == 0 {
			d.durations[args[0]] = min(r.during.to.Sub(from), time.Second)
		}
		return r
	}
}

// run runs a command with the running cluster's certificate.
func (d *drill) run(args ...string) drillResult {
	_, await := d.begin(d.soak, args...)
	return await()
}

func (d *drill) mustRun(args ...string) drillResult {
	d.t.Helper()
	r := d.run(args...)
	require.Zero(d.t, r.code, "oarlock %q: %s", args, r.output)
	return r
}

// runDuringFault runs a command that begins just before or during the step's fault. Some commands get a signal.
func (d *drill) runDuringFault(args ...string) drillResult {
	usual := cmp.Or(d.durations[args[0]], 200*time.Millisecond)
	f, lead, signalAfter := d.fault, d.between(d.fault.duration), d.between(usual)
	signal := []os.Signal{os.Kill, syscall.SIGTERM, nil, nil, nil, nil, nil, nil}[d.random.IntN(8)]
	var p *testNode
	var await func() drillResult
	begin := func() {
		if p, await = d.begin(d.soak, args...); signal != nil {
			time.AfterFunc(signalAfter, func() { _ = p.cmd.Process.Signal(signal) }) // The command may have ended.
		}
	}
	if d.random.IntN(2) == 0 {
		begin()
		sleep(d.t.Context(), d.between(usual))
	}
	d.notes = nil
	heal := f.kind.inject(d.soak, f)
	d.detail("%s %v", f, d.notes)
	if p == nil {
		sleep(d.t.Context(), lead)
		f.duration -= lead
		begin()
	}
	if heal != nil {
		sleep(d.t.Context(), f.duration)
		heal()
	}
	r := await()
	r.signal = signal
	return r
}

// drillAttemptsMax is how often a command may fail in a row on a cluster without faults.
const drillAttemptsMax = 10

// repeatUntilDone takes the result of a command that ran during a fault. While the command fails, it calls failed,
// which checks that nothing was left half done, and repeats the command without a fault.
func (d *drill) repeatUntilDone(r drillResult, args []string, failed func(drillResult)) drillResult {
	d.t.Helper()
	if r.code == 0 || r.signal == nil {
		d.tally.add(args[0]+" during a fault", r.code == 0)
	}
	for attempt := 0; ; attempt++ {
		d.settle()
		if r.code == 0 {
			return r
		}
		lines := strings.Split(strings.TrimSpace(r.output), "\n")
		d.detail("status %d, signal %v: %.200s", r.code, r.signal, lines[len(lines)-1])
		require.Less(d.t, attempt, drillAttemptsMax, "oarlock %q fails without a fault: %s", args, r.output)
		failed(r)
		r = d.run(args...)
		d.tally.add(args[0]+" after a failure", r.code == 0)
	}
}

// drillTally counts, for each kind of command, how often it has succeeded and failed.
type drillTally map[string]struct{ done, failed int }

func (t drillTally) add(name string, done bool) {
	row := t[name]
	if done {
		row.done++
	} else {
		row.failed++
	}
	t[name] = row
}

// drillSampleMin is the number of commands of one kind from which their share of failures is judged.
const drillSampleMin = 20

// judge prints the counts. It fails if most commands have failed, because a refusal never contradicts the ledger.
func (t drillTally) judge(test *testing.T) {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "COMMAND\tDONE\tFAILED OR REFUSED")
	var done, failed int
	for _, name := range slices.Sorted(maps.Keys(t)) {
		row := t[name]
		fmt.Fprintf(w, "%s\t%d\t%d\n", name, row.done, row.failed)
		done, failed = done+row.done, failed+row.failed
		if row.done+row.failed >= drillSampleMin && row.failed > row.done {
			test.Errorf("most commands of this kind have failed: %s", name)
		}
	}
	require.NoError(test, w.Flush())
	test.Logf("\n%s", &text)
	require.Greater(test, done, failed, "most commands have failed")
}
