//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/client"
)

// This file tests the test. A seed stops showing a rare situation when the product changes, so scenes provoke them on purpose.

// scene is a run with one scripted step. It needs an exception, or lacks the evidence for one and must fail, or must simply pass.
type scene struct {
	name    string
	shape   shape
	run     func(*world)
	needs   exception
	failure string // a part of the failure's text
}

var (
	calmModel = shape{servers: 1, groups: 1, way: fromFile, model: true, edit: editMigration, faultless: true}
	calmTrio  = shape{servers: 3, groups: 1, way: asPod, faultless: true} // Pods have no witness, whose election would add a term.
	onePod    = shape{servers: 1, groups: 1, way: asPod, model: true, edit: editInitialValue, faults: faults}
	oneListed = shape{servers: 1, groups: 1, way: fromList, faults: faults}
	calmList  = shape{servers: 3, groups: 1, way: fromList, faultless: true}
	oldTrio   = shape{servers: 3, groups: 1, way: fromFile, faults: faults}
	diskTrio  = shape{servers: 3, groups: 1, way: fromFile, onDisk: true, shortLog: true, withoutWitness: true, faults: faults}
)

var scenes = []scene{
	{name: "close-behind-reports", shape: calmModel, run: (*world).closeBehindReports, needs: reportsDelayClose},
	{name: "close-without-reports", shape: calmModel, run: (*world).closeWithoutReports, failure: "a server's shutdown"},
	{name: "transfer-to-slow-disk", shape: calmTrio, run: (*world).transferToSlowDisk, needs: voteOutlastsTransfer},
	{name: "transfer-over-slow-link", shape: calmTrio, run: (*world).transferOverSlowLink, failure: "an election has no cause: group 1: term 1, then 3,"},
	{name: "pod-crashes-early", shape: onePod, run: (*world).crashPodsEarly},
	{name: "held-at-level-0", shape: oldTrio, run: (*world).holdLevelZero},
	{name: "voters-lose-state", shape: diskTrio, run: (*world).unmountVotersStates, needs: onlyLearnerHasState},
	{name: "writer-fails-beside-learner", shape: diskTrio, run: (*world).closeWriterBesideLearner, failure: "the status succeeds"},
	{name: "placed-file-stays", shape: oneListed, run: (*world).placeUnusableFile, failure: "a placed backup is not restored"},
	{name: "joiner-has-a-copy", shape: calmList, run: (*world).restoreWithCutOffJoiner},
}

func (s scene) plan() plan {
	p := plan{shape: s.shape, steps: []step{{move: move{name: s.name, run: s.run}}}}
	p.useHostNames()
	return p
}

// judge returns an error unless r is the result that the scene must have.
func (s scene) judge(r result) error {
	switch f := r.Failure; {
	case f != nil && (s.failure == "" || f.Move != s.name || !strings.Contains(f.String(), s.failure)):
		return fmt.Errorf("it fails unexpectedly: %v", f)
	case f == nil && s.failure != "":
		return fmt.Errorf("it passes, but must fail with %q", s.failure)
	case s.needs != "" && !slices.Contains(r.Exceptions, s.needs):
		return fmt.Errorf("it does not need the exception %q; if the product has lost that limit, delete the exception", s.needs)
	}
	return nil
}

// closeBehindReports stops a server whose syncs take 500 ms or more, while clients keep reporting backups. Whether Close
// times out depends on how its syncs interleave with those of the reports, so the disk gets slower until it does.
func (w *world) closeBehindReports() {
	const reporters = 4
	for length := 500 * time.Millisecond; length < time.Second && len(w.result.Exceptions) == 0; length += 25 * time.Millisecond {
		var reporting sync.WaitGroup
		for range reporters {
			reporting.Go(func() { w.reportBackups(w.cluster.servers[0]) })
		}
		time.Sleep(time.Second)
		w.stopWithSyncsOf(length)
		reporting.Wait()
		w.start(w.cluster.servers...)
		w.requireServed(w.service.writer, "the service")
	}
}

// reportBackups reports one backup with ever later times, until s has stopped.
func (w *world) reportBackups(s *server) {
	w.own(w.asClient(w.taskMax(), func(ctx context.Context) error {
		c := w.newClient(w.cluster, serviceName)
		info, err := c.Backup(ctx, io.Discard, client.BackupOptions{})
		for err == nil && s.process != nil {
			info.Taken = time.Now()
			if c.RecordBackup(ctx, info) != nil { // The server is closing.
				time.Sleep(time.Second)
			}
		}
		return errors.Join(err, c.Close())
	}))
}

// closeWithoutReports stops a server whose disk is too slow even without reports.
func (w *world) closeWithoutReports() {
	w.stopWithSyncsOf(2 * time.Second)
	w.start(w.cluster.servers...)
}

// stopWithSyncsOf slows the disk of the only server down so late that Close still plans its last snapshot.
func (w *world) stopWithSyncsOf(length time.Duration) {
	s := w.cluster.servers[0]
	w.service.suspend()
	w.requireServed(w.service.writer, "the service") // Close has no work unless the newest snapshot lacks an entry.
	s.machine.SyncTime = length
	w.stop(s)
	s.machine.SyncTime = 0
}

func (w *world) transferToSlowDisk() {
	w.transferInVain(func(successor *server, delay time.Duration) { successor.machine.SyncDelay = delay })
}

// transferOverSlowLink gives the successor a slow disk too, but its vote is durable in time.
func (w *world) transferOverSlowLink() {
	w.transferInVain(func(successor *server, delay time.Duration) {
		successor.machine.NetworkDelay, successor.machine.SyncDelay = delay, min(delay, slowSyncMin)
	})
}

// transferInVain delays a successor's requests for votes, until the leader has given up the transfer and appended an entry.
func (w *world) transferInVain(delay func(successor *server, by time.Duration)) {
	w.service.suspend()
	leader := w.leader()
	successor := without(w.cluster.servers, leader)[0]
	time.Sleep(time.Second) // The successor needs the whole log.
	delay(successor, 2*time.Second)
	w.causes = append(w.causes, cause{at: w.Elapsed(), what: "the transfer"})
	leader.process.Do(func() {
		if leader.node.TransferLeadership(context.Background(), successor.id) == nil {
			w.own(errors.New("the transfer has succeeded"))
		}
	})
	w.own(w.callNode(leader))
	delay(successor, 0)
	w.service.resume()
}

// crashPodsEarly begins one cluster after another. It crashes the pod of the first during its first sync, that of the second
// during its second, and so on, until a pod has finalized before its crash. Each cluster must then reach the highest level, and serve the clients.
func (w *world) crashPodsEarly() {
	for count, hasFinalized := 1, false; !hasFinalized; count++ {
		w.beginWithOnePod(func(s *server) {
			w.crashAtSync(s, count)
			hasFinalized = slices.ContainsFunc(s.cluster.events, func(e event) bool { return e.kind == finalized })
			w.start(s)
		})
		w.requireHighestLevel()
		w.requireServed(w.service.writer, "the service")
	}
}

// holdLevelZero holds a cluster that has never had an upgrade entry. The hold must outlast restarts and the loss of a disk.
func (w *world) holdLevelZero() {
	w.abandonCluster()
	w.keepsLevel = true
	w.beginCluster(3)
	w.takeOver()
	w.requireServed(w.service.writer, "the service")
	w.hold()
	w.endKeptLevel()
	w.loseDisk()
	w.allow(time.Minute)
	if level := w.levels()[1]; level != 0 {
		w.fail(rulePolicy, "a group has left the hold", fmt.Sprint("group 1 has level ", level))
	}
	w.must("upgrade", "release", w.cluster.file)
}

// beginWithOnePod replaces the cluster. In place of random faults, script gets the pod before its first start.
func (w *world) beginWithOnePod(script func(*server)) {
	w.abandonCluster()
	w.scriptedFounding = func() {
		s := w.cluster.servers[0]
		w.kill(s)
		script(s)
	}
	w.createCluster(1)
}

// unmountVotersStates takes the databases of all voters away, after their logs were compacted. A learner keeps its own.
func (w *world) unmountVotersStates() {
	w.must(w.member("demote", w.cluster.servers[0])...)
	voters := fullServers(w.voters())
	for _, s := range voters {
		w.awaitCompaction(s)
	}
	w.unmountStatesOf(voters)
}

// closeWriterBesideLearner makes the writes fail although the voters have the state.
func (w *world) closeWriterBesideLearner() {
	w.must(w.member("demote", w.cluster.servers[0])...)
	w.service.suspend()
	w.service.writer.close()
	w.checkSignals(w.cluster.servers)
}

// placeUnusableFile gives crashAtEachSync a server that never restores its placed file.
func (w *world) placeUnusableFile() {
	w.abandonCluster()
	w.cluster = w.newCluster(1)
	w.cluster.placedBackup = filepath.Join(w.operator.Dir, "unusable")
	w.own(os.WriteFile(w.cluster.placedBackup, []byte("not a backup"), 0o600))
	w.copyBackupTo(w.cluster.servers[0])
	w.crashAtEachSync()
}

var joinedWithoutTerm = regexp.MustCompile(`msg=membership .* term=0\b`)

// restoreWithCutOffJoiner gives a copy of the restored backup to a server that joins. That server is cut off when it has the
// bootstrap record, but no term yet. It must not report the copy as skipped.
func (w *world) restoreWithCutOffJoiner() {
	b := w.takeBackup()
	w.abandonCluster()
	c := w.newCluster(3)
	c.placedBackup, c.founders = b.args[0], c.founders[:1]
	w.writeConfig(c, c.file)
	w.cluster = c
	w.scriptedFounding = func() {
		joiner := c.servers[2]
		w.kill(joiner)
		w.copyBackupTo(joiner)
		joiner.machine.NetworkDelay = 10 * time.Millisecond // The leader's next message cannot follow the record at once.
		w.start(joiner)
		for limit := w.Elapsed() + time.Minute; !joinedWithoutTerm.MatchString(joiner.process.Output()); time.Sleep(time.Millisecond) {
			if w.Elapsed() > limit {
				w.own(errors.New("the server was never a member without a term"))
			}
		}
		reconnect := separate(joiner.machine, w.machinesBut(joiner)...)
		time.Sleep(5 * time.Second)
		reconnect()
		joiner.machine.NetworkDelay = 0
	}
	w.found(b.state)
	c.placedBackup = ""
	w.takeOver()
}
