//go:build linux

package world

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/restore"
)

// This file restores a cluster from a backup in the data directory of its first server.

const placedName = "restore.backup"

func (c *cluster) isRestored() bool { return c.initialBackup != "" || c.placedBackup != "" }

func (s *server) placedFile() string { return filepath.Join(s.dir(), placedName) }

func (s *server) hasPlacedFile() bool {
	_, err := os.Stat(s.placedFile())
	return err == nil
}

// restorePlaced starts a new cluster with the name of the old one, mostly on the machines of its retired servers.
func (w *world) restorePlaced(b backup, old []*server) {
	c := w.newCluster(pick(w, 1, 2, 3, 3, 3, 5))
	c.id, c.founders = w.cluster.id, c.founders[:1]
	c.placedBackup, c.noBootstrap = b.args[0], w.oneIn(2)
	for i, s := range c.servers {
		if i < len(old) && !w.oneIn(4) {
			s.machine = old[i].machine
		}
		if w.hasCertificates() {
			w.certify(s)
		}
	}
	w.writeConfig(c, c.file)
	w.writeConfig(c, c.oldFile)
	w.cluster = c
	w.result.Restores++
	w.found(b.state)
	c.placedBackup = ""
	if at := slices.IndexFunc(c.servers, (*server).hasPlacedFile); at >= 0 {
		w.fail(rulePolicy, "a member could restore its placed backup again", c.servers[at])
	}
}

func (w *world) copyBackupTo(s *server) {
	w.logf("  placing the backup on server %v", s)
	content, err := os.ReadFile(s.cluster.placedBackup)
	w.own(errors.Join(err, os.MkdirAll(s.dir(), 0o700), os.WriteFile(s.placedFile(), content, 0o600)))
}

// placeBackup gives the first server the backup. Sometimes all have run before, with a file that was cut or on another server.
func (w *world) placeBackup() {
	c := w.cluster
	if w.mishap(2) {
		s := pick(w, c.servers...)
		w.copyBackupTo(s)
		if s == c.servers[0] {
			stat, err := os.Stat(s.placedFile())
			w.own(err)
			w.own(os.Truncate(s.placedFile(), w.random.Int64N(stat.Size())))
		}
		w.start(c.servers...)
		w.allow(10 * time.Second)
		w.requireEmpty("the placed backup is unusable", c.servers...)
		w.stop(c.servers...)
	}
	w.copyBackupTo(c.servers[0])
}

// placeBesideAStore restarts a server with a backup, as if the operator had forgotten to move its data away.
func (w *world) placeBesideAStore(file string) {
	s := pick(w, w.cluster.servers...)
	if _, g, err := w.ask(s); err != nil || restore.HasJumped(g.Term) { // The cluster may come from this very backup.
		return
	}
	w.logf("  placing a backup beside the store of server %v", s)
	content, err := os.ReadFile(file)
	w.own(errors.Join(err, os.WriteFile(s.placedFile(), content, 0o600)))
	w.stop(s)
	isLowest := s.way == fromList && s.id == slices.Min(append(s.initialMembers(), s.id)) && s.id != s.cluster.spareID
	s.mayEnd = isLowest
	w.start(s)
	if isLowest {
		w.requireRefusedBackup(s)
		return
	}
	w.require(w.eventually(func() error {
		if output, _ := w.try("status", w.cluster.file); !strings.Contains(output, placedName+" was not restored") {
			return errors.New(output)
		}
		return nil
	}), ruleTruth, "a skipped restore is not reported")
}

// requireRefusedBackup waits until a server has refused the backup beside its store, and then starts it without that file.
func (w *world) requireRefusedBackup(s *server) {
	w.require(w.eventually(func() error {
		if s.process.Alive() || !strings.Contains(s.process.Output(), placedName+" lies beside a store") {
			return errors.New(lastLines(s.process))
		}
		return nil
	}), ruleTruth, "a server serves other data in the place of a restore")
	w.kill(s)
	w.own(os.Remove(s.placedFile()))
	w.start(s)
}

// checkRestoreReports compares what the servers of a new cluster report with how it has begun.
func (w *world) checkRestoreReports() {
	c := w.cluster
	if c.servers[0].replaceDisk { // It may have joined with the file, and has lost the record of its restore.
		return
	}
	for i, s := range c.servers {
		status, g, err := w.ask(s)
		if err != nil {
			continue
		}
		mayReport := c.isRestored() && i == 0
		reports := strings.Join(status.RestoreReports, "\n")
		isReported := len(status.RestoreReports) == 1 && strings.HasPrefix(reports, "the cluster was restored")
		if reports != "" && !(isReported && mayReport) {
			w.fail(ruleTruth, "a report about a backup is wrong", errors.New(reports))
		}
		if mayReport && !isReported && g.LastBackup.IsZero() {
			w.fail(ruleTruth, "a restore is not reported", s)
		}
		if log := s.process.Output(); w.faultless && c.isRestored() && (strings.Contains(log, "oarlock recover") || strings.Contains(log, "member add")) {
			w.fail(ruleTruth, "an ordinary restore logs advice for lost servers", errors.New(log))
		}
	}
}

// crashAtEachSync starts all servers, and crashes the first one during its first sync, then during its second, and so on.
// Once it has renamed the backup, the count begins again, for the first start on the new store.
func (w *world) crashAtEachSync() {
	first := w.cluster.servers[0]
	w.kill(first)
	w.start(slices.DeleteFunc(without(w.cluster.servers, first), func(s *server) bool { return s.process != nil })...)
	for count := 1; first.hasPlacedFile(); count++ {
		// A start that only has to rename the backup needs fewer syncs than the one that restored it.
		if reached := w.crashAtSync(first, count); !reached && first.hasPlacedFile() {
			w.fail(ruleProgress, "a placed backup is not restored", first)
		}
	}
	for count := range w.random.IntN(12) {
		w.crashAtSync(first, count+1)
	}
}

// crashAtSync starts s, and crashes it during the given sync. It reports whether s got that far.
func (w *world) crashAtSync(s *server, count int) (reached bool) {
	w.logf("  crashing server %v at sync %d", s, count)
	syncs := make(chan struct{}, count)
	s.machine.OnSync = func() {
		select {
		case syncs <- struct{}{}:
		default:
		}
	}
	w.start(s)
	reached = true
	for ; count > 0 && reached; count-- {
		select {
		case <-syncs:
		case <-time.After(time.Minute + w.callMax()):
			reached = false
		}
	}
	s.machine.OnSync = nil
	pick(w, w.kill, w.cutPower)(s)
	return reached
}
