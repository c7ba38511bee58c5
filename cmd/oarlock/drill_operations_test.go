package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// choosePoint returns one of the latest verified states, or occasionally an old one.
func (d *drill) choosePoint() drillPoint {
	from := d.points
	if d.random.IntN(5) > 0 {
		from = from[max(0, len(from)-5):]
	}
	p := from[int(d.random.Float64()*float64(len(from)))]
	d.detail("to %d writes, from %s %s", len(p.state), filepath.Base(p.source), p.until)
	return p
}

// rollBack rolls the running cluster back while clients write. A rollback that reports a failure must have changed
// nothing. If its outcome is unknown, it must have happened completely or not at all.
func (d *drill) rollBack() {
	if len(d.points) == 0 {
		d.takeBackup(d.run, "--history")
	}
	p := d.choosePoint()
	args := slices.Concat([]string{"rollback", d.path}, p.args(), []string{"--confirm", d.cluster.String()})
	if p.cluster != d.cluster {
		args = append(args, "--other-cluster")
	}
	d.awaitWrites() // With these writes, the state before the rollback differs from the state after it.
	d.observe()
	began := d.ledger.now(0)
	d.repeatUntilDone(d.runDuringFault(args...), args, func(r drillResult) {
		if r.code == exitNoResult || r.code < 0 {
			d.restartAll() // The last request may still be on its way.
			d.settle()
			if d.ledger.observe(d.read(d.soak)) != nil {
				d.detail("it has happened")
				d.beginTimeline(p.state, began)
				d.awaitWrites()
			}
		}
		d.observe()
		began = d.ledger.now(0)
	})
	d.beginTimeline(p.state, began)
}

// beginTimeline records that the running cluster's state has been replaced since began, and checks the result.
func (d *drill) beginTimeline(base []int, began ledgerMoment) {
	d.t.Helper()
	ended := time.Now()
	eventually(d.t, "the writes that overlap the change have ended", func() error {
		if n := d.ledger.count(writePending, d.began, ended); n > 0 {
			return fmt.Errorf("%d are pending", n)
		}
		return nil
	})
	state, during := d.read(d.soak)
	require.NoError(d.t, d.ledger.branch(base, began, ledgerMoment{ended, d.ledger.now(0).index}, state))
	require.NoError(d.t, d.ledger.observe(state, during), "after the state was replaced")
}

// restoreCluster replaces the running cluster by one that is restored from an earlier state.
func (d *drill) restoreCluster() {
	d.retire()
	d.continueFrom(d.choosePoint())
}

// continueFrom restores the first server of a new cluster, and adds the others while clients write.
func (d *drill) continueFrom(p drillPoint) {
	began := d.ledger.now(0)
	d.soak, d.lastBackup = d.newCluster(3), ""
	// A cluster cannot be rolled back to a state whose cluster time is ahead of its own.
	d.points = []drillPoint{p}
	all := d.members
	first := all[d.random.IntN(len(all))]
	d.mustRun(append([]string{"init", d.path, "--member", formatID(first), "--from-backup"}, p.args()...)...)
	add, others := []string{"member", "add", d.path}, d.membersExcept(first)
	d.members = []raft.ServerID{first}
	d.start(first)
	d.beginTimeline(p.state, began)
	d.startWriters()
	d.startArchiver()
	for _, id := range others {
		d.join(id)
		d.start(id)
		add = append(add, formatID(id))
	}
	for _, id := range others {
		d.asMember(id) // This waits until the server answers.
	}
	eventually(d.t, "the other servers are added", func() error {
		r := d.run(add...)
		if d.tally.add("member add", r.code == 0); r.code != 0 {
			return fmt.Errorf("%s", r.output)
		}
		return nil
	})
	d.members = all
	d.awaitArchive()
}

// recoverCluster loses a majority for good, and continues from what is left. One server stops early, so that each of
// the other two has every acknowledged write. One of those two survives, and sometimes the early one does too.
func (d *drill) recoverCluster() {
	early, survivor := d.chooseServers(d.fault)
	if d.random.IntN(2) == 0 { // A leader that is cut off collects entries that are never committed.
		from, to := soakLinks(early, d.membersExcept(early))
		d.net.injectFault(linkFault{cut: true}, append(from, to...)...)
		sleep(d.t.Context(), d.between(d.fault.duration))
	}
	d.nodes[early].kill()
	d.awaitWrites()
	for _, id := range d.members {
		d.nodes[id].kill()
	}
	d.stopWriters()
	lost := cut{from: time.Now(), to: time.Now()}
	dirs := []string{d.dataDir(survivor)}
	if d.random.IntN(2) == 0 {
		dirs = slices.Insert(dirs, d.random.IntN(2), d.dataDir(early))
	}
	d.detail("server %d stops early, server %d survives, %d directories", early, survivor, len(dirs))
	p := drillPoint{source: filepath.Join(d.t.TempDir(), "recovered.backup"), cluster: d.cluster}
	before := readTree(d.t, d.dataDir(survivor))
	d.mustRun(slices.Concat([]string{"recover"}, dirs, []string{"--to", p.source, "--confirm", d.cluster.String()})...)
	d.tally.add("recover", true)
	require.True(d.t, maps.Equal(before, readTree(d.t, d.dataDir(survivor))), "recover has changed a data directory")
	r, _ := d.restoreAlone(&p)
	require.Zero(d.t, r.code, r.output)
	require.NoError(d.t, d.ledger.observe(p.state, lost), "the recovered state")
	d.discard(d.soak)
	d.closeArchive()
	d.continueFrom(p)
}

// repair damages a server's log and repairs it, while the fault hits the other servers.
func (d *drill) repair() {
	id, _ := d.chooseServers(d.fault)
	d.detail("server %d", id)
	d.nodes[id].kill()
	dir, all := d.dataDir(id), d.members
	segments, err := filepath.Glob(filepath.Join(dir, "log", "segments", "*"))
	require.NoError(d.t, err)
	require.NotEmpty(d.t, segments)
	for _, path := range segments {
		require.NoError(d.t, os.WriteFile(path, []byte("damaged"), 0o600))
	}
	before := readTree(d.t, dir)
	d.members = d.membersExcept(id)
	args := []string{"repair", d.path, formatID(id)}
	r := d.runDuringFault(args...)
	if r.code == 0 || r.signal == nil || maps.Equal(before, readTree(d.t, dir)) {
		d.repeatUntilDone(r, args, func(r drillResult) {
			require.True(d.t, maps.Equal(before, readTree(d.t, dir)), "a failed repair has changed %s: %s", dir, r.output)
		})
	} else {
		d.detail("interrupted halfway") // The server's start must complete the repair.
		d.run(args...)
	}
	d.members = all
	require.NoError(d.t, os.RemoveAll(filepath.Join(dir, "machine"))) // the storage of a Durable machine
	d.start(id)
	d.settle()
	require.NoError(d.t, os.RemoveAll(filepath.Join(dir, "damaged")))
}

// replaceDisk gives a server an empty disk, with the commands of the manual.
func (d *drill) replaceDisk() {
	id, _ := d.chooseServers(d.fault)
	d.detail("server %d", id)
	d.nodes[id].kill()
	require.NoError(d.t, os.RemoveAll(d.dataDir(id)))
	d.join(id)
	d.start(id)
	d.asMember(id)
	// The leader refuses while the lost store counts as reachable.
	eventually(d.t, "the lost store is replaced", func() error {
		if r := d.run("member", "replace", d.path, formatID(id)); r.code != 0 {
			return fmt.Errorf("%s", r.output)
		}
		return nil
	})
	d.tally.add("member replace", true)
}
