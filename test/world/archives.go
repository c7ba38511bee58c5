//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/archive"
	backupfile "github.com/oarlock/oarlock/backup"
)

// disturbArchive starts a period whose times the archive may refuse to restore. Call end to close the period. It has an
// effect only where docs/operate/backup.md allows such refusals: with a short log, which causes gaps, or with several groups, of
// which one may lose its majority.
func (w *world) disturbArchive() (end func()) {
	began := w.Elapsed()
	return func() {
		if w.shortLog || len(w.ledgers) > 1 {
			w.excused = append(w.excused, period{began - 31*time.Second - w.slack(), w.Elapsed() + time.Minute + w.slack()})
		}
	}
}

// objects returns the names of the archive's objects.
func (w *world) objects() (names []string) {
	entries, err := os.ReadDir(w.cluster.archive)
	w.own(err)
	for _, entry := range entries {
		if _, ours := archive.NameTime(entry.Name()); ours {
			names = append(names, entry.Name())
		}
	}
	return names
}

func isFull(name string) bool { return strings.Contains(name, "full-") }

func (w *world) lastFullBackup() (last time.Time) {
	for _, name := range w.objects() {
		if at, _ := archive.NameTime(name); isFull(name) && at.After(last) {
			last = at
		}
	}
	return last
}

// archivedTime picks a random time within the archive's retention period, usually close to a write.
func (w *world) archivedTime() (at moment, ok bool) {
	oldest := max(w.cluster.began, w.Elapsed()-retention+time.Hour)
	for range 20 {
		at = w.between(oldest, w.Elapsed())
		if e := pick(w, pick(w, w.ledgers...).eras...); len(e.writes) > 0 && !w.oneIn(4) {
			at = e.writes[pick(w, slices.Sorted(maps.Keys(e.writes))...)].began + pick(w, -time.Millisecond, w.upTo(2*accuracy))
		}
		if oldest <= at && at <= w.Elapsed() && !within(w.dubious, at) {
			return at, true
		}
	}
	return 0, false
}

// beginsBehind reports whether the history in a file begins while a clock was behind. No earlier entry then contradicts that
// clock: docs/operate/backup.md states this limit.
func (w *world) beginsBehind(file string) (behind bool) {
	w.own(backupfile.WithParts(file, func(parts *backupfile.Parts) error {
		behind = slices.ContainsFunc(parts.Info.Groups(), func(info backupfile.Info) bool {
			return len(info.Moments) > 0 && within(w.behind, info.Moments[0].Time.Sub(w.Time(0)))
		})
		return nil
	}))
	return behind
}

// isClockGap reports whether a restore was refused because the catalog lacks a time that a clock has jumped across. The
// catalog is mostly idle, and an idle period looks like that jump: docs/operate/backup.md states this limit.
func (w *world) isClockGap(at moment, err error) bool {
	return err != nil && within(w.crossed, at) && strings.Contains(err.Error(), "the catalog of shards") &&
		strings.Contains(err.Error(), "it has a gap there")
}

// requireTime requires that the archive can restore the state at the given time, once the archiver has caught up. A time
// in w.excused may be refused.
func (w *world) requireTime(at moment) {
	if within(w.excused, at) {
		_ = w.verifyTime(w.cluster.archive, at)
	} else if err := w.eventually(func() error { return w.verifyTime(w.cluster.archive, at) }); err != nil && !w.isClockGap(at, err) {
		w.fail(ruleLedger, "a time within the retention is refused", err)
	}
}

func (w *world) restoreArchivedTime() {
	if at, ok := w.archivedTime(); ok {
		w.requireTime(at)
	}
}

// requireCatchUp waits until the archive contains all writes acknowledged so far. It returns an error on a timeout.
func (w *world) requireCatchUp() error {
	w.requireServed(w.service.writer, "the service")
	due := w.Elapsed()
	return w.eventually(func() error {
		time.Sleep(5 * time.Second)
		s, err := w.restore(w.cluster.archive)
		if err == nil {
			w.requirePastState(s, "the newest state of the archive")
			err = w.explain(s, due, w.Elapsed())
		}
		return err
	})
}

// checkArchiverFollows checks that the archiver still works after all servers that it knew at its start have left. It
// then restarts the archiver.
func (w *world) checkArchiverFollows() {
	w.require(w.requireCatchUp(), ruleProgress, "the archiver has lost the cluster")
	killed := w.Elapsed()
	w.killArchiver()
	w.startArchiver()
	if w.shortLog { // Such a log may lack the anchor that dates the entries between the two archivers.
		w.excused = append(w.excused, period{killed - 31*time.Second, w.Elapsed() + 10*time.Second + w.slack()})
	}
}

// restoreArchiveEnd restores the archive's newest state, and then tries a time in the future, as an operator might after
// losing a cluster.
func (w *world) restoreArchiveEnd() {
	w.injectFault()
	began := w.Elapsed()
	w.require(w.requireCatchUp(), ruleProgress, "the archive does not catch up")
	if s, err := w.restore(w.cluster.archive, w.until(w.Elapsed()+w.between(0, 10*time.Hour))); err == nil {
		if err := w.explain(s, began, w.Elapsed()); err != nil {
			w.fail(ruleLedger, "the state after the archive's end", err)
		}
	}
}

// loseObject damages one object in a copy of the archive. If the copy can no longer be restored, `backup --check` must
// fail. Otherwise the restore must give a state that the cluster once had. Then the live archive may lose an object.
func (w *world) loseObject() {
	w.require(w.requireCatchUp(), ruleProgress, "the archive does not catch up")
	copied, names := filepath.Join(w.operator.Dir, w.newName("archive")), w.objects()
	w.own(os.CopyFS(copied, os.DirFS(w.cluster.archive)))
	w.damage(filepath.Join(copied, pick(w, names...)))
	output, checkErr := w.try("backup", "--check", copied)
	s, err := w.restore(copied)
	if err != nil && checkErr == nil {
		w.fail(ruleTruth, "the check passes although the restore fails", fmt.Errorf("%w\n%s", err, output))
	} else if err == nil {
		w.requirePastState(s, "the state of a damaged archive")
	}
	w.own(os.RemoveAll(copied))
	if w.oneIn(2) {
		w.loseLiveObject()
	}
}

// loseLiveObject deletes an object while the archiver runs. If the last good backup advances after the delay that
// docs/operate/backup.md states, the archive must restore the writes up to its time.
func (w *world) loseLiveObject() {
	const noticed = 3 * time.Minute
	name := pick(w, w.objects()...)
	w.logf("  deleting %s from the live archive", name)
	w.own(os.RemoveAll(filepath.Join(w.cluster.archive, name)))
	w.backups = slices.DeleteFunc(w.backups, func(b backup) bool { return b.args[0] == w.cluster.archive })
	time.Sleep(noticed)
	due := w.Elapsed()
	time.Sleep(100 * time.Second) // An idle shard is written after 30 seconds, and reported after another 60.
	if w.lastGoodBackup() > due {
		s, err := w.restore(w.cluster.archive)
		if err == nil {
			err = w.explain(s, due, w.Elapsed())
		}
		w.require(err, ruleTruth, "the last good backup advances although an object is lost")
	}
	w.require(w.requireCatchUp(), ruleProgress, "the archive does not recover from a lost object")
	w.must("backup", "--check", w.cluster.archive, "--partial") // A wrong clock can make a group seem to end early.
	w.excused = append(w.excused, period{w.cluster.began, w.Elapsed()})
	if isFull(name) && w.archive == archiveInServers && len(w.alarms(w.cluster.servers)) > 0 {
		// The alarm for a vanished full backup lasts a full interval. The archiver takes up to a quarter more to clear it.
		time.Sleep(w.fullInterval() + w.fullInterval()/4)
		w.checkHealth()
	}
}

// failDestination makes some reads or writes of the archive's storage fail. The reported last good backup must stay
// restorable, and the archiver must keep working.
func (w *world) failDestination() {
	w.require(w.requireCatchUp(), ruleProgress, "the archive does not catch up")
	began := w.Elapsed()
	defer func() { w.excused = append(w.excused, period{began - 31*time.Second, w.Elapsed()}) }()
	if w.oneIn(2) {
		w.refuseLargeObjects()
		return
	}
	cold := slices.DeleteFunc(w.objects(), func(name string) bool { return !isFull(name) })
	w.logf("  the full backups become unreadable")
	w.FileFault = func(op, path string, _ int64) error {
		if op == "open" && slices.Contains(cold, filepath.Base(path)) {
			return syscall.EIO
		}
		return nil
	}
	w.killArchiver()
	w.startArchiver()
	if err := w.requireCatchUp(); err != nil {
		w.fail(ruleProgress, "an unreadable old object stops the archive", err)
	}
	w.FileFault = nil
	w.require(w.requireCatchUp(), ruleProgress, "the archive does not catch up")
}

func (w *world) refuseLargeObjects() {
	const objectBytesMax = 16 << 10
	w.logf("  the destination refuses large objects")
	began := w.Elapsed()
	end := w.failFiles(func(op, path string, end int64) bool {
		return op == "write" && end > objectBytesMax && strings.HasPrefix(path, w.cluster.archive)
	})
	var name strings.Builder
	for name.Len() < 4*objectBytesMax {
		fmt.Fprintf(&name, "%x", w.random.Uint64())
	}
	w.require(w.asClient(w.taskMax(), func(ctx context.Context) error {
		return w.service.lease(ctx, pick(w, w.service.writer.groups...), name.String(), 3*time.Minute)
	}), ruleProgress, "a large write")
	w.requireServed(w.service.writer, "the service")
	time.Sleep(2 * time.Minute)
	// Go back 40 seconds, because an idle shard is archived only every 30 seconds.
	if at := w.lastGoodBackup() - 40*time.Second; at > began && !within(w.dubious, at) {
		if err := w.verifyTime(w.cluster.archive, at); err != nil {
			w.fail(ruleTruth, "the last good backup is too new", err)
		}
	}
	end()
	w.require(w.requireCatchUp(), ruleProgress, "the archive does not catch up")
}

// startSecondArchiver simulates an operator who starts a second archiver and forgets --retention. A time that could be
// restored before must still be restorable.
func (w *world) startSecondArchiver() {
	time.Sleep(w.between(0, 3*time.Minute))
	at, ok := w.archivedTime()
	if !ok || w.verifyTime(w.cluster.archive, at) != nil {
		return
	}
	p := w.begin("archive", w.cluster.file, w.cluster.archive)
	time.Sleep(w.between(time.Second, time.Minute))
	p.Signal(os.Interrupt)
	w.require(w.await(p), ruleProgress, "the archiver's shutdown")
	if err := w.verifyTime(w.cluster.archive, at); err != nil && !w.isClockGap(at, err) {
		w.fail(ruleLedger, "a time within the retention is refused", errors.Join(err, errors.New(p.Output())))
	}
}

// archiveSignals returns an error unless the alert's metric and the status agree that the archive is behind, or is not.
func (w *world) archiveSignals(behind bool) error {
	const alarm = "the archive is behind"
	alarms := w.alarms(w.cluster.servers)
	output, err := w.try("status", w.cluster.file)
	if err != nil && w.archive == archiveByCommand { // In a server, a failing archiver is a problem of that server.
		return err
	}
	if strings.Contains(strings.Join(alarms, "\n"), alarm) != behind || strings.Contains(output, alarm) != behind {
		return fmt.Errorf("%q\n%s", alarms, output)
	}
	return nil
}

// neglectArchive stops the archiver, or breaks its destination. Within minutes, an alert and the status must say so.
func (w *world) neglectArchive() {
	w.checkHealth()
	w.require(w.requireCatchUp(), ruleProgress, "the archive does not catch up")
	// After an ordinary backup, the servers expect nothing until the archiver reports again. It may first have to take over.
	w.allow(archiveLagMax)
	w.require(w.eventually(func() error { return w.archiveSignals(false) }), ruleTruth, "a working archive is reported as behind")
	began := w.Elapsed()
	w.service.suspend()
	repair := w.startArchiver
	if w.archive == archiveByCommand && w.oneIn(2) {
		w.logf("  the archiver stops")
		w.killArchiver()
	} else {
		w.logf("  the destination fails")
		repair = w.failFiles(func(_, path string, _ int64) bool { return strings.HasPrefix(path, w.storage.Dir) })
	}
	time.Sleep(w.between(0, archiveLagMax))
	if w.oneIn(2) {
		w.logf("  restarting all servers")
		pick(w, w.stop, w.cutPower)(w.cluster.servers...)
		w.start(w.cluster.servers...)
	} else if len(fullServers(w.voters())) > 1 {
		w.must("leader", "step-down", w.cluster.file)
	}
	w.allow(max(began+archiveLagMax-w.Elapsed(), 0) + 30*time.Second)
	w.require(w.archiveSignals(true), ruleTruth, "nothing reports that the archive is behind")
	if w.oneIn(3) { // That is how an operator retires an archiver.
		w.must("backup", w.cluster.file, w.newBackupFile())
		w.require(w.eventually(func() error { return w.archiveSignals(false) }), ruleTruth, "a backup does not end the archive's alert")
	}
	repair()
	w.service.resume()
	w.require(w.requireCatchUp(), ruleProgress, "the archive does not catch up")
	w.excused = append(w.excused, period{began - 31*time.Second - w.slack(), w.Elapsed()})
	w.require(w.eventually(func() error { return w.archiveSignals(false) }), ruleTruth, "a working archive is reported as behind")
}

// archiveLagMax is the time after which docs/operate/backup.md#start-an-archive says that an archive counts as behind.
const archiveLagMax = 150 * time.Second
