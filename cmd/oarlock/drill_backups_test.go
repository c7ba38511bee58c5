package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// drillPoint is a state that a backup or an archive can restore.
type drillPoint struct {
	source  string
	until   string // the value of --until, or ""
	cluster raft.ClusterID
	state   []int
}

// args returns the arguments that select the point in `init --from-backup` and in `rollback`.
func (p drillPoint) args() []string {
	if p.until == "" {
		return []string{p.source}
	}
	return []string{p.source, "--until", p.until}
}

// backUp takes a backup during the step's fault, and verifies it.
func (d *drill) backUp(history bool) {
	var flags []string
	if history {
		flags = append(flags, "--history")
	}
	if d.random.IntN(2) == 0 {
		flags = append(flags, "--server", formatID(d.members[d.random.IntN(len(d.members))]))
	}
	if d.random.IntN(3) == 0 {
		flags = append(flags, "--max-rate", "1")
	}
	began := time.Now()
	file := d.takeBackup(d.runDuringFault, flags...)
	if history {
		d.verifyEarlierStates(file, began.Add(d.between(d.fault.duration)))
	}
}

// takeBackup writes a backup and verifies its last state. first runs the first attempt. Half of the backups replace an
// older one, which a failure must leave intact.
func (d *drill) takeBackup(first func(args ...string) drillResult, flags ...string) (file string) {
	dir := d.t.TempDir()
	file = filepath.Join(dir, "drill.backup")
	if d.random.IntN(2) == 0 && d.lastBackup != "" {
		older, err := os.ReadFile(d.lastBackup)
		require.NoError(d.t, err)
		require.NoError(d.t, os.WriteFile(file, older, 0o600))
	}
	before := readTree(d.t, dir)
	args := append([]string{"backup", d.path, file}, flags...)
	d.detail("%v", flags)
	r := d.repeatUntilDone(first(args...), args, func(r drillResult) {
		after := readTree(d.t, dir)
		if r.signal != nil && after[file] != before[file] { // The signal came after the file was complete.
			d.observe()
			d.mustVerify(drillPoint{source: file}, r.during)
			before[file] = after[file]
		}
		if r.signal != os.Kill {
			require.True(d.t, maps.Equal(before, after), "a failed backup has changed %s: %s", dir, r.output)
		}
		before = after
	})
	require.Equal(d.t, []string{file}, slices.Collect(maps.Keys(readTree(d.t, dir))), "a backup has left other files")
	d.observe()
	d.mustVerify(drillPoint{source: file}, r.during)
	d.lastBackup = file
	return file
}

// verifyEarlierStates restores a backup with history to a random entry, to a random time that it claims to reach, and
// to the given time, which it may refuse.
func (d *drill) verifyEarlierStates(file string, suspect time.Time) {
	info, err := backup.CheckFile(file)
	require.NoError(d.t, err)
	first := max(info.Snapshot.Index, 1)
	d.verifyIndex(file, first+raft.Index(d.random.Float64()*float64(info.Last-first+1)))
	from, to, ok := info.Reach()
	if d.tally.add("history that has times", ok); !ok {
		return
	}
	if !d.short {
		d.verifyTime(file, from.Add(d.between(to.Sub(from))))
	}
	if suspect.After(info.Taken) {
		suspect = info.Taken.Add(-d.between(time.Second))
	}
	d.verifyTime(file, suspect)
}

func (d *drill) verifyIndex(source string, index raft.Index) {
	d.mustVerify(drillPoint{source: source, until: fmt.Sprint(index)}, cut{index: index})
}

func formatUntil(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

var timeInText = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)`)

// verifyTime restores the state at a time. If that is refused, the nearest time that the error names must work.
func (d *drill) verifyTime(source string, at time.Time) {
	d.t.Helper()
	point := func(at time.Time) drillPoint {
		return drillPoint{source: source, until: formatUntil(at)}
	}
	r := d.verify(point(at), cutAt(at))
	if d.tally.add("restore to a time", r.code == 0); r.code == 0 {
		return
	}
	var nearest time.Time
	for _, text := range timeInText.FindAllString(r.output, -1) {
		named, err := time.Parse(time.RFC3339, text)
		require.NoError(d.t, err)
		// The error also repeats the requested time.
		if distance := named.Sub(at).Abs(); distance >= time.Millisecond && distance < nearest.Sub(at).Abs() {
			nearest = named
		}
	}
	if nearest.IsZero() {
		require.Contains(d.t, r.output, "does not record the times", "the refusal of %s names no other time", at)
		return
	}
	d.detail("%s is refused, the nearest time is %s", at.Format(clockFormat), nearest.Local().Format(clockFormat))
	d.mustVerify(point(nearest), cutAt(nearest))
}

func (d *drill) mustVerify(p drillPoint, c cut) {
	d.t.Helper()
	r := d.verify(p, c)
	if r.code != 0 && d.wasPruned(p.source, c) {
		return
	}
	require.Zero(d.t, r.code, "%v cannot be restored: %s", p.args(), r.output)
	d.tally.add("restore that must work", true)
}

// verify restores a point and compares it with the ledger, unless the restore is refused.
func (d *drill) verify(p drillPoint, c cut) drillResult {
	d.t.Helper()
	r, index := d.restoreAlone(&p)
	if r.code != 0 {
		return r
	}
	require.NoError(d.t, d.ledger.check(p.state, c), "restored from %v", p.args())
	require.NoError(d.t, d.ledger.check(p.state, cut{index: index}), "restored from %v: %s", p.args(), r.output)
	if p.cluster = d.cluster; p.source != d.archive.dir || !d.archive.prunes {
		d.points = append(d.points, p)
	}
	return r
}

var restoredEntry = regexp.MustCompile(`after entry (\d+)`)

// restoreAlone restores a point into the scratch cluster and sets its state. index is the reported entry.
func (d *drill) restoreAlone(p *drillPoint) (r drillResult, index raft.Index) {
	s := d.scratch
	_, await := d.begin(s, append([]string{"init", s.path, "--from-backup"}, p.args()...)...)
	if r = await(); r.code != 0 {
		require.NoDirExists(d.t, s.dataDir(1), "a failed restore has left a directory: %s", r.output)
		return r, 0
	}
	reported := restoredEntry.FindStringSubmatch(r.output)
	require.NotNil(d.t, reported, r.output)
	number, err := strconv.ParseUint(reported[1], 10, 64)
	require.NoError(d.t, err)
	s.start(1)
	p.state, _ = d.read(s)
	d.discard(s)
	return r, raft.Index(number)
}

// deposedWrites is the number of writes that a leader receives while it is cut off. It exceeds the number that the
// other servers commit meanwhile.
const deposedWrites = 600

// backUpFromDeposedLeader takes a backup from a server that has executed the new leader's entries, while its slow disk
// still holds its own, discarded entries at the same indexes.
func (d *drill) backUpFromDeposedLeader() {
	old := d.awaitLeader()
	cl := d.newClient(func(o *client.Options) { o.Sessionless = true })
	defer d.closeClient(cl)
	ctx, cancel := context.WithTimeout(d.t.Context(), testTimeout)
	defer cancel()
	require.NoError(d.t, cl.Barrier(ctx))
	from, to := soakLinks(old, d.membersExcept(old))
	began := time.Now()
	heal := d.net.injectFault(linkFault{cut: true}, append(from, to...)...)
	var writers sync.WaitGroup
	for range deposedWrites {
		writers.Go(func() { d.write(ctx, cl) })
	}
	d.awaitWrites()
	cancel()
	writers.Wait()
	// Without new writes and old messages, one message brings the server everything that the backup needs.
	d.stopWriters()
	d.net.resetConnections()
	delay := 300*time.Millisecond + d.between(300*time.Millisecond)
	d.detail("server %d, syncs take %s", old, formatMillis(delay))
	healDisk := d.slowDown(delay, old)
	heal()
	file := d.takeBackup(func(args ...string) drillResult {
		defer d.startWriters()
		defer healDisk()
		d.awaitMember(old)
		return d.run(args...)
	}, "--history", "--server", formatID(old))
	if !d.short {
		d.verifyEarlierStates(file, began.Add(d.between(time.Second)))
	}
}

// backUpAfterDowntime restores a time at which the server that made the backup was down, and the others were not.
func (d *drill) backUpAfterDowntime() {
	id, _ := d.chooseServers(d.fault)
	d.detail("server %d", id)
	d.nodes[id].kill()
	d.awaitWrites()
	sleep(d.t.Context(), time.Second+d.between(d.fault.duration))
	suspect := time.Now()
	d.start(id)
	file := d.takeBackup(func(args ...string) drillResult {
		d.awaitMember(id)
		return d.run(args...)
	}, "--history", "--server", formatID(id))
	d.verifyTime(file, suspect)
}
