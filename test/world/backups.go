//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
)

// backup is a backup file or archive that the test has restored, with the state that it contained.
type backup struct {
	at      moment   // the time of --until, or 0
	args    []string // command arguments: the path of the file or archive, then flags such as --until
	state   state
	cluster *cluster
}

// restoreInto gives the only server of a new cluster a backup, and starts it.
func (w *world) restoreInto(c *cluster, args ...string) (*cluster, error) {
	if _, err := w.try(append([]string{"init", c.file, "--member", "1", "--from-backup"}, args...)...); err != nil {
		if left, _ := os.ReadDir(c.servers[0].dir()); len(left) > 0 {
			w.fail(ruleTruth, "a failed restore has left files", err)
		}
		return nil, err
	}
	w.result.Restores++
	w.start(c.servers...)
	return c, nil
}

// restore restores a backup into a temporary cluster, and returns that cluster's state.
func (w *world) restore(args ...string) (state, error) {
	c, err := w.restoreInto(w.temporaryCluster(), args...)
	if err != nil {
		return nil, err
	}
	defer w.retire(c.servers...)
	if k, err := w.connect(c, serviceName); errors.Is(err, oarlock.ErrNoShards) {
		w.fail(ruleLedger, "a restored cluster has no shards", args)
	} else if err == nil {
		k.close()
	}
	return w.readCluster(c), nil
}

// verify requires that a backup restores a state that the cluster had between from and to.
func (w *world) verify(from, to moment, args ...string) backup {
	s, err := w.restore(args...)
	w.require(err, ruleLedger, "a backup cannot be restored")
	w.observe(s, from, to, "a restored state")
	b := backup{args: args, state: s, cluster: w.cluster}
	w.backups = append(w.backups, b)
	return b
}

func (w *world) newBackupFile() string { return filepath.Join(w.operator.Dir, w.newName("backup")) }

// takeBackup runs `oarlock backup`, usually during a fault, and verifies the backup.
func (w *world) takeBackup(flags ...string) backup {
	file, began := w.newBackupFile(), w.Elapsed()
	args := append([]string{"backup", w.cluster.file, file}, flags...)
	if w.attempt(args...) != nil {
		if _, err := os.Stat(file); err == nil { // The command was interrupted after it had written the file.
			w.verify(began, w.Elapsed(), file)
			w.backups = w.backups[:len(w.backups)-1]
		}
		began = w.Elapsed()
		w.must(args...)
	}
	ended := w.Elapsed()
	w.must("backup", "--check", file)
	return w.verify(began, ended, file)
}

// misleadBackupSignals makes backups that cannot restore the cluster. Neither the check nor the last good backup may count them.
func (w *world) misleadBackupSignals() {
	file, began := w.newBackupFile(), w.Elapsed()
	w.must("backup", w.cluster.file, file)
	w.damage(file)
	if _, err := w.try("backup", "--check", file); err == nil {
		w.verify(began, w.Elapsed(), file)
	}
	if hasArchive(w.shape) || len(w.ledgers) == 1 {
		return
	}
	time.Sleep(10 * time.Second)
	before := max(w.lastGoodBackup(), w.Elapsed())
	time.Sleep(2 * time.Second) // The metric counts whole seconds.
	w.must("backup", w.cluster.file, w.newBackupFile(), "--group", "1")
	time.Sleep(10 * time.Second)
	if after := w.lastGoodBackup(); after > before {
		w.fail(ruleTruth, "a backup of one group counts as the cluster's", after)
	}
}

func (w *world) backUp() {
	if !w.oneIn(3) {
		w.takeBackup(pick(w, nil, []string{"--full-speed"}, []string{"--history"})...)
		return
	}
	file, began := w.newBackupFile(), w.Elapsed()
	w.require(w.eventually(func() error {
		return w.program("Client.BackupFile", func(ctx context.Context, k *connection) error {
			_, err := k.root.BackupFile(ctx, file, client.BackupOptions{})
			return err
		})
	}), ruleProgress, "Client.BackupFile")
	w.verify(began, w.Elapsed(), file)
}

func (w *world) until(at moment) string { return "--until=" + w.Time(at).Format(time.RFC3339Nano) }

// accuracy is the tolerance of a point-in-time restore. The state must include every write that was acknowledged at least
// this long before the requested time.
const accuracy = time.Second

// historyOf takes a backup with --history, verifies it, and returns its file. The backup comes from server s, unless the
// cluster has shards, or s is a witness.
func (w *world) historyOf(s *server) (file string) {
	file, began := w.newBackupFile(), w.Elapsed()
	args := []string{"backup", w.cluster.file, file, "--history"}
	if !hasShards(w.shape) && !s.isWitness() {
		args = append(args, "--server", s.String())
	}
	w.must(args...)
	w.verify(began, w.Elapsed(), file)
	return file
}

// backUpHistory injects a fault into a server, takes a backup with history from it, and restores points in time around
// the fault. A restore may be refused, but must not give a wrong state.
func (w *world) backUpHistory() {
	s, began := pick(w, w.cluster.servers...), w.Elapsed()
	w.hit(s)
	ended := w.Elapsed()
	file := w.historyOf(s)
	for _, at := range []moment{w.between(began, ended), ended, w.between(w.cluster.began, ended)} {
		if !within(w.dubious, at) && !w.beginsBehind(file) {
			_ = w.verifyTime(file, at)
		}
	}
}

// verifyTime restores source to the given time, and fails the run if the state is wrong. If the restore is refused, it
// returns that error.
func (w *world) verifyTime(source string, at moment) error {
	s, err := w.restore(source, w.until(at))
	if err != nil {
		return err
	}
	w.logf("    restored the state at %.3f", at.Seconds())
	w.observe(s, at-accuracy, at, "the state at a time")
	w.backups = append(w.backups, backup{args: []string{source, w.until(at)}, state: s, cluster: w.cluster, at: at})
	return nil
}

func (w *world) leader() *server {
	var shown struct{ Leader oarlock.ServerID }
	w.decode(w.must("leader", "show", w.cluster.file, "--json"), &shown)
	return w.cluster.server(shown.Leader)
}

// backUpDeposedLeader takes a backup from a server whose slow disk still has entries that the cluster has discarded.
func (w *world) backUpDeposedLeader() {
	w.growTo(3)
	defer w.disturbArchive()()
	old := w.leader()
	k := w.mustConnect(w.cluster, serviceName, only(old), func(o *client.Options) { o.Sessionless = true })
	defer k.close()
	w.requireServed(k, "a new client")
	w.service.suspend()
	reconnect := separate(old.machine, w.machinesBut(old)...)
	var writers sync.WaitGroup
	for range 50 {
		writers.Go(func() { _ = k.writeOnce(0, 200*time.Millisecond) }) // Ignore the error: writeOnce records the outcome in the ledger.
	}
	writers.Wait()
	for range 1 + w.random.IntN(5) {
		_ = w.service.writer.writeOnce(0, w.callMax())
	}
	old.machine.SyncDelay = w.between(0, time.Second)
	old.machine.ResetConnections()
	reconnect()
	time.Sleep(w.upTo(2 * time.Second))
	w.historyOf(old)
	old.machine.SyncDelay = 0
	w.service.resume()
}

// earlierState picks a backup to go back to: a new file, an earlier one, or a point in time in the archive.
func (w *world) earlierState() backup {
	switch {
	case hasArchive(w.shape) && w.oneIn(2):
		w.restoreArchivedTime()
	case w.oneIn(2):
		w.takeBackup(pick(w, nil, []string{"--history"})...)
		time.Sleep(w.upTo(10 * time.Second))
	}
	// Drop the archived points in time that may have outlived the retention period, or that a wrong clock has cost since.
	w.backups = slices.DeleteFunc(w.backups, func(b backup) bool {
		if b.args[0] != b.cluster.archive {
			return false
		}
		if b.at != 0 && within(w.crossed, b.at) {
			if _, err := w.try(append([]string{"backup", "--check"}, b.args...)...); within(w.dubious, b.at) || w.isClockGap(b.at, err) {
				return true
			}
		}
		return w.Elapsed()-b.cluster.began > retention/2
	})
	if len(w.backups) == 0 {
		return w.takeBackup()
	}
	return pick(w, w.backups[len(w.backups)-1], pick(w, w.backups...))
}

// replaceState suspends the client workload and calls change, which replaces the state of some groups, for example by a
// rollback. It records the values that change returns in the ledgers.
func (w *world) replaceState(change func() state) {
	w.service.suspend()
	began := w.Elapsed()
	replaced := change()
	time.Sleep(2 * accuracy)
	w.dubious = append(w.dubious, period{began - accuracy, w.Elapsed() + accuracy})
	w.beginEras(replaced)
	w.service.resume()
}

func (w *world) rollBack() {
	b := w.earlierState()
	args := slices.Concat([]string{"rollback", w.cluster.file}, b.args, []string{"--confirm", w.cluster.id.String()})
	if b.cluster != w.cluster {
		args = append(args, "--other-cluster")
	}
	replaced := slices.Clone(b.state)
	keep := func(from, to int) { copy(replaced[from:to], slices.Repeat(state{unknown}, to-from)) }
	switch choice := w.random.IntN(6); {
	case choice == 0:
		w.must(append(args, "--dry-run")...)
		return
	case choice == 1 && hasShards(w.shape) && !w.faultless: // Pass an empty --shards, as a script with an unset variable would.
		w.service.suspend()
		w.refused(append(args, "--shards", "")...)
		w.service.resume()
		return
	case choice == 2 && hasShards(w.shape):
		args = append(args, "--shards", setName)
		keep(0, 1)
	case choice == 3:
		args = append(args, "--group", "1")
		keep(1, len(replaced))
	}
	w.replaceState(func() state {
		if err := w.attempt(args...); err != nil {
			w.requireWholeOrNothing(err, replaced)
			w.must(args...)
		}
		return replaced
	})
}

// requireWholeOrNothing checks the state after a failed rollback. After exit status 1, no group may have changed.
// Otherwise the outcome is unknown, and each group may also be completely rolled back.
func (w *world) requireWholeOrNothing(failure error, replaced state) {
	began := w.Elapsed()
	s := w.readCluster(w.cluster)
	for i := range s {
		if s[i] == replaced[i] && !strings.HasPrefix(failure.Error(), "status 1:") {
			s[i] = unknown
		}
	}
	if err := w.explain(s, began, w.Elapsed()); err != nil {
		w.fail(ruleLedger, "the state after a failed rollback", errors.Join(err, failure))
	}
}

func (w *world) restoreCluster() {
	b := w.earlierState()
	w.service.suspend()
	if w.way == fromList && b.args[0] != b.cluster.archive && w.mishap(2) {
		w.placeBesideAStore(b.args[0])
	}
	w.continueFrom(b)
}

// continueFrom replaces the cluster by a restored one, and adds servers while clients write.
func (w *world) continueFrom(b backup) {
	w.killArchiver()
	old := slices.Clone(w.cluster.servers)
	w.retire(old...)
	if w.upgrade == upgradeHeld {
		w.upgrade = upgradeDone
	}
	switch {
	case w.way != fromList || len(b.args) > 1 || b.args[0] == b.cluster.archive || w.oneIn(5):
		w.restoreByCommand(b)
	case w.oneIn(3):
		w.restoreFromList(b)
	default:
		w.restorePlaced(b, old)
	}
	if w.upgrade == upgradeDone {
		w.must("upgrade", "release", w.cluster.file)
	}
	w.backups = nil
	if b.args[0] != b.cluster.archive {
		w.backups = []backup{b}
	}
	w.takeOver()
	w.growTo(1 + w.random.IntN(4))
}

func (w *world) restoreByCommand(b backup) {
	withoutShards := hasShards(w.shape) && w.oneIn(2)
	c, err := w.restoreInto(w.newCluster(1), append(slices.Clone(b.args), fmt.Sprint("--without-shards=", withoutShards))...)
	w.require(err, ruleProgress, "a verified backup cannot be restored")
	w.cluster = c
	if withoutShards {
		others := w.prepare(1 + w.random.IntN(4))
		w.start(others...)
		w.must(w.member("add", others...)...)
		w.fillSet(b)
	}
	w.beginEras(b.state)
}

// recoverCluster cuts all power, discards some servers' disks, and rebuilds the cluster with `oarlock recover`. It keeps
// enough disks that every acknowledged write must survive.
func (w *world) recoverCluster() {
	w.injectFault()
	w.service.stir()
	time.Sleep(w.upTo(time.Second))
	lost := len(w.cluster.servers) / 2
	if hasShards(w.shape) || len(w.cluster.servers)%2 == 0 {
		lost = min(1, (len(w.cluster.servers)-1)/2)
	}
	if w.onDisk { // Take snapshots: `oarlock recover` cannot read the state machine's database.
		w.must("snapshot", w.cluster.file)
	}
	w.cutPower(w.cluster.servers...)
	ended := w.Elapsed()
	w.service.suspend()
	w.recoverDamaged(ended, lost)
	file := w.newBackupFile()
	args := []string{"recover", "--to", file, "--accept-loss", "--confirm", w.cluster.id.String()}
	for _, s := range shuffled(w, w.cluster.servers)[lost:] {
		args = append(args, s.dir())
	}
	w.must(args...)
	s, err := w.restore(file)
	w.require(err, ruleLedger, "a backup cannot be restored")
	w.require(w.explain(s, ended, w.Elapsed()), ruleLedger, "the recovered state")
	w.continueFrom(backup{args: []string{file}, state: s, cluster: w.cluster})
}
