//go:build linux

package world

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// upgradeStage is how far the Model's upgrade has come. Other moves happen between the stages.
type upgradeStage int

const (
	upgradeAhead upgradeStage = iota
	upgradeHeld               // all servers run the second release, but the hold still allows a downgrade
	upgradeDone
)

func (u upgradeStage) release() int { return min(int(u), 1) + 1 }

func (w *world) deploy(release int, servers ...*server) {
	w.restartEach(servers, func(s *server) { s.release = release })
}

func (w *world) advanceUpgrade() {
	switch {
	case w.upgrade == upgradeAhead:
		w.upgrade = upgradeDone
		if !w.oneIn(4) {
			w.hold()
			w.upgrade = upgradeHeld
		}
		w.deploy(2, w.cluster.servers...)
	case w.upgrade == upgradeHeld && w.oneIn(3):
		s := pick(w, w.cluster.servers...)
		w.deploy(1, s)
		w.injectFault()
		w.requireServed(w.service.writer, "the service")
		w.deploy(2, s)
	case w.upgrade == upgradeHeld:
		w.service.suspend()
		w.requireServed(w.service.writer, "the service")
		before := w.readExtras(w.cluster)
		w.perform("upgrade", "release", w.cluster.file)
		w.upgrade = upgradeDone
		w.allow(10 * time.Second)
		if after := w.readExtras(w.cluster); before.LastWord != "" && after.LastWord == "" {
			w.fail(ruleLedger, "a value that a read has shown is erased", fmt.Sprintf("%+v, then %+v", before, after))
		}
		w.service.resume()
	default:
		w.require(w.eventually(func() error {
			if versions := w.versions(); versions[1] != 2 && w.edit != editNewField {
				return fmt.Errorf("the versions are %v", versions)
			}
			return nil
		}), ruleProgress, "the new version is not activated")
	}
}

// versions returns the active version of each group.
func (w *world) versions() map[uint64]uint64 {
	var groups []struct{ Group, Version uint64 }
	w.decode(w.must("upgrade", "status", w.cluster.file, "--json"), &groups)
	versions := map[uint64]uint64{}
	for _, g := range groups {
		versions[g.Group] = g.Version
	}
	return versions
}

// checkHold requires that the first release could still run every group.
func (w *world) checkHold() {
	w.checkHeldLevel()
	for group, version := range w.versions() {
		if version > 1 {
			w.fail(rulePolicy, "a group has left the hold", fmt.Sprintf("group %d has version %d", group, version))
		}
	}
}

func (w *world) readExtras(c *cluster) (e extras) {
	k := w.mustConnect(c, serviceName)
	defer k.close()
	w.require(w.asClient(w.taskMax(), func(ctx context.Context) (err error) {
		e, err = firstRelease(&defects{}).extras.Ask(ctx, k.root, struct{}{})
		return err
	}), ruleProgress, "a new client cannot read")
	return e
}

// resolveDivergence makes one server's state diverge. It then either replaces that state with the majority's, or copies
// it to all other servers.
func (w *world) resolveDivergence() {
	w.growTo(3)
	w.checkHealth()
	file, odd := w.cluster.file, pick(w, fullServers(w.voters())...)
	w.service.suspend()
	odd.flawedWord = wordNumber(w.words + 1)
	w.require(w.service.writer.writeOnce(0, w.taskMax()), ruleProgress, "the service cannot write")
	w.service.resume()
	if output, err := w.try("verify", file); err == nil {
		w.fail(ruleTruth, "verify misses a difference", output)
	}
	w.allow(10 * time.Second)
	if w.oneIn(2) {
		w.must("state", "replace", file, odd.String())
		odd.flawedWord = ""
		w.checkHealth()
		return
	}
	released := w.Elapsed()
	w.must("state", "release", file, odd.String(), "--confirm", w.cluster.id.String())
	w.must("leader", "transfer", file, odd.String())
	for _, s := range without(fullServers(w.cluster.servers), odd) {
		if _, err := w.try("state", "replace", file, s.String(), "--force"); err != nil && !strings.Contains(err.Error(), "still quarantined") {
			w.must("state", "replace", file, s.String(), "--force")
		}
	}
	w.checkHealth()
	w.excused = append(w.excused, period{released, w.Elapsed() + 10*time.Second + w.slack()}) // until the next full backup
	source := w.cluster.archive
	if source == "" {
		source = w.historyOf(odd)
	} else {
		w.require(w.requireCatchUp(), ruleProgress, "the archive does not catch up")
	}
	c, err := w.restoreInto(w.temporaryCluster(), source)
	w.require(err, ruleLedger, "a backup cannot be restored")
	if restored, running := w.readExtras(c), w.readExtras(w.cluster); restored.Flaws != running.Flaws {
		w.fail(ruleLedger, "a restore undoes a replaced state", fmt.Sprintf("%+v, not %+v", restored, running))
	}
	w.retire(c.servers...)
}
