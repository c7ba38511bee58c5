//go:build linux

package world

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// backup is a source that a restore has verified.
type backup struct {
	args    []string // the file or the archive, and its flags
	state   state
	cluster *cluster
}

// restoreOn creates a cluster of one server from a backup, and starts it.
func (w *world) restoreOn(m *virtual.Machine, args ...string) (*cluster, error) {
	c := w.newCluster(m != w.spare, m)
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

// restore returns the state that a backup has, from a cluster that runs only for that.
func (w *world) restore(args ...string) (state, error) {
	c, err := w.restoreOn(w.spare, args...)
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
	b := backup{args, s, w.cluster}
	w.backups = append(w.backups, b)
	return b
}

func (w *world) newBackupFile() string { return filepath.Join(w.operator.Dir, w.newName("backup")) }

// takeBackup writes a backup with the command, mostly during a fault, and verifies it.
func (w *world) takeBackup(flags ...string) backup {
	file, began := w.newBackupFile(), w.Elapsed()
	args := append([]string{"backup", w.cluster.file, file}, flags...)
	if w.attempt(args...) != nil {
		if _, err := os.Stat(file); err == nil { // The command was interrupted at its end.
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

func (w *world) backUp() {
	if !w.oneIn(3) {
		w.takeBackup(pick(w, nil, []string{"--full-speed"}, []string{"--history"})...)
		return
	}
	file, began := w.newBackupFile(), w.Elapsed()
	o := client.BackupOptions{AllGroups: w.groups > 1 || w.oneIn(2)} // With shards, the zero value must cover them.
	w.require(w.eventually(func() error {
		return w.program("Client.BackupFile", func(ctx context.Context, k *connection) error {
			_, err := k.root.BackupFile(ctx, file, o)
			return err
		})
	}), ruleProgress, "Client.BackupFile")
	w.verify(began, w.Elapsed(), file)
}

func (w *world) until(at moment) string { return "--until=" + w.Time(at).Format(time.RFC3339Nano) }

// accuracy is how much earlier than a time a write must have been acknowledged to be in the state at that time.
const accuracy = time.Second

// historyOf takes a backup with history, from the given server if the cluster has one group.
func (w *world) historyOf(s *server) (file string) {
	file, began := w.newBackupFile(), w.Elapsed()
	args := []string{"backup", w.cluster.file, file, "--history"}
	if !hasShards(w.shape) {
		args = append(args, "--server", s.String())
	}
	w.must(args...)
	w.verify(began, w.Elapsed(), file)
	return file
}

// backUpHistory restores times around a fault, from the server that it has hit. A history may refuse any time.
func (w *world) backUpHistory() {
	s, began := pick(w, w.cluster.servers...), w.Elapsed()
	w.hit(s)
	ended := w.Elapsed()
	file := w.historyOf(s)
	for _, at := range []moment{w.between(began, ended), ended, w.between(w.cluster.began, ended)} {
		if !within(w.dubious, at) {
			_ = w.verifyTime(file, at)
		}
	}
}

// verifyTime returns the error of a refused restore.
func (w *world) verifyTime(source string, at moment) error {
	s, err := w.restore(source, w.until(at))
	if err != nil {
		return err
	}
	w.logf("    restored the state at %.3f", at.Seconds())
	w.observe(s, at-accuracy, at, "the state at a time")
	w.backups = append(w.backups, backup{[]string{source, w.until(at)}, s, w.cluster})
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
		writers.Go(func() { _ = k.writeOnce(0, 200*time.Millisecond) }) // The ledger has the outcome.
	}
	writers.Wait()
	for range 1 + w.random.IntN(5) {
		_ = w.service.writer.writeOnce(0, callMax)
	}
	old.machine.SyncDelay = w.between(0, time.Second)
	old.machine.ResetConnections()
	reconnect()
	time.Sleep(w.upTo(2 * time.Second))
	w.historyOf(old)
	old.machine.SyncDelay = 0
	w.service.resume()
}

// earlierState returns a new backup, an old one, or a time of the archive.
func (w *world) earlierState() backup {
	switch {
	case hasArchive(w.shape) && w.oneIn(2):
		w.restoreArchivedTime()
	case w.oneIn(2):
		w.takeBackup(pick(w, nil, []string{"--history"})...)
		time.Sleep(w.upTo(10 * time.Second))
	}
	// The archive deletes old times.
	w.backups = slices.DeleteFunc(w.backups, func(b backup) bool {
		return b.args[0] == b.cluster.archive && w.Elapsed()-b.cluster.began > retention/2
	})
	if len(w.backups) == 0 {
		return w.takeBackup()
	}
	return pick(w, w.backups[len(w.backups)-1], pick(w, w.backups...))
}

// replaceState suspends the service while change replaces values. change returns the new ones.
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
	case choice == 1 && hasShards(w.shape): // a script whose variable is not set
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

// requireWholeOrNothing checks the state after a failed rollback. Unless its outcome is unknown, it has changed nothing.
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
	w.continueFrom(b)
}

// continueFrom replaces the cluster by a restored one, and adds servers while clients write.
func (w *world) continueFrom(b backup) {
	w.killArchiver()
	w.retire(w.cluster.servers...)
	if w.upgrade == upgradeHeld {
		w.upgrade = upgradeDone
	}
	c, err := w.restoreOn(w.newServerMachine(), b.args...)
	w.require(err, ruleProgress, "a verified backup cannot be restored")
	w.cluster, w.backups = c, nil
	if w.upgrade == upgradeDone {
		w.must("upgrade", "release", c.file)
	}
	if b.args[0] != b.cluster.archive {
		w.backups = []backup{b}
	}
	w.takeOver(b.state)
	w.growTo(1 + w.random.IntN(4))
}

// recoverCluster loses disks for good, and continues from the others. They have every acknowledged write.
func (w *world) recoverCluster() {
	w.injectFault()
	w.service.stir()
	time.Sleep(w.upTo(time.Second))
	lost := len(w.cluster.servers) / 2
	if hasShards(w.shape) || len(w.cluster.servers)%2 == 0 {
		lost = min(1, (len(w.cluster.servers)-1)/2)
	}
	if w.onDisk { // The command cannot read a database.
		w.must("snapshot", w.cluster.file)
	}
	w.cutPower(w.cluster.servers...)
	ended := w.Elapsed()
	w.service.suspend()
	file := w.newBackupFile()
	args := []string{"recover", "--to", file, "--confirm", w.cluster.id.String()}
	for _, s := range shuffled(w, w.cluster.servers)[lost:] {
		args = append(args, s.dir())
	}
	w.must(args...)
	s, err := w.restore(file)
	w.require(err, ruleLedger, "a backup cannot be restored")
	w.require(w.explain(s, ended, w.Elapsed()), ruleLedger, "the recovered state")
	w.continueFrom(backup{[]string{file}, s, w.cluster})
}
