//go:build linux

package world

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock"
)

// check verifies that the cluster serves all clients and has the expected state. It runs after every step, when the
// faults have ended.
func (w *world) check() {
	w.requireArchiver()
	w.checkOneHistory()
	w.returnVotes()
	if w.cluster.hasLeft(w.service.writer.knew) {
		w.checkServiceFollows()
	}
	w.requireServed(w.service.writer, "the service")
	began := w.Elapsed()
	w.observe(w.readCluster(w.cluster), began, w.Elapsed(), "a new client's read")
	for _, s := range w.cluster.servers {
		if s.node != nil {
			w.require(w.eventually(func() error { return w.callNode(s) }), ruleProgress, "a program's own node does not serve it")
		}
	}
	for _, reached := range w.service.outstanding {
		w.require(w.eventually(reached), ruleProgress, "a waiter is left behind")
	}
	if w.tls {
		w.requireReadOnly(w.service.reader)
	}
	if w.cluster.archiver != nil && w.cluster.hasLeft(w.cluster.archiverKnows) {
		w.checkArchiverFollows()
	}
	if w.upgrade == upgradeHeld {
		w.checkHold()
	} else if !w.keepsLevel {
		w.requireHighestLevel()
	}
	w.requireRunning(w.cluster.servers...)
	if w.faultless {
		w.checkElections()
	}
}

// callNode writes and reads through the oarlock.Node of server s, from within that server's process.
func (w *world) callNode(s *server) (err error) {
	w.requireRunning(s)
	s.process.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), w.callMax())
		defer cancel()
		if _, err = w.write(ctx, w.ledgers[0], s.node); err != nil {
			return
		}
		var value string
		began := w.Elapsed()
		if value, err = w.service.read(ctx, s.node); err == nil {
			w.require(w.ledgers[0].observeRead(value, began, w.Elapsed()), ruleLedger, "a read of a node")
		}
	})
	return err
}

// checkServiceFollows checks that the long-lived clients still reach the cluster after all servers that they knew at
// their start have left. It then replaces those clients.
func (w *world) checkServiceFollows() {
	w.readCluster(w.cluster)
	for _, k := range []*connection{w.service.writer, w.service.reader} {
		err := w.eventually(func() error { _, err := k.read(w.callMax()); return err })
		w.require(err, ruleProgress, "an idle client has lost the cluster")
	}
	w.service.suspend()
	w.service.connect()
	w.service.resume()
}

// checkHealth requires that a cluster without faults is reported as healthy, and that its replicas agree.
func (w *world) checkHealth() {
	w.must("member", "wait", w.cluster.file)
	w.must("verify", w.cluster.file)
	w.require(w.eventually(func() error {
		output, err := w.try("status", w.cluster.file)
		if up, voters, stopped := verdictOf(output); err == nil && (up != voters || stopped) {
			err = errors.New(output)
		}
		if alarms := w.alarms(w.cluster.servers); err == nil && len(alarms) > 0 {
			err = fmt.Errorf("%q\n%s", alarms, output)
		}
		return err
	}), ruleTruth, "a healthy cluster is reported as sick")
}

var verdictLine = regexp.MustCompile(`(?m)(\d+) of (\d+) (?:server|voter)s? (?:up|reachable)(.*)`)

// verdictOf parses the "N of M servers up" line of `oarlock status`. If that line is missing, it reports the cluster as stopped.
func verdictOf(status string) (up, voters int, stopped bool) {
	m := verdictLine.FindStringSubmatch(status)
	if m == nil {
		return 0, 0, true
	}
	up, _ = strconv.Atoi(m[1]) // This cannot fail: the pattern matches only digits.
	voters, _ = strconv.Atoi(m[2])
	return up, voters, strings.Contains(m[3], "is stopped")
}

// voters returns the servers that vote in group 1.
func (w *world) voters() (voters []*server) {
	var list struct {
		Members []struct {
			ID   oarlock.ServerID
			Role string
		}
	}
	w.decode(w.must("member", "list", w.cluster.file, "--json"), &list)
	for _, m := range list.Members {
		if m.Role == "voter" {
			voters = append(voters, w.cluster.server(m.ID))
		}
	}
	return voters
}

// decode decodes the JSON in a command's output. It skips any lines of standard error before the JSON.
func (w *world) decode(output string, into any) {
	at := regexp.MustCompile(`(?m)^[\[{]`).FindStringIndex(output)
	if at == nil {
		w.fail(ruleTruth, "a command prints no JSON", output)
	}
	w.require(json.NewDecoder(strings.NewReader(output[at[0]:])).Decode(into), ruleTruth, "a command's JSON")
}

// stopSomeServers stops random servers, and checks that the status and the metrics correctly report whether clients can
// still write.
func (w *world) stopSomeServers() {
	w.checkHealth()
	defer w.disturbArchive()()
	voters, tolerated := w.voters(), w.toleratedFailures()
	down := shuffled(w, w.cluster.servers)[:w.random.IntN(len(w.cluster.servers))]
	w.logf("  stopping %v", down)
	pick(w, w.kill, w.cutPower, w.stop)(down...)
	w.allow(20 * time.Second)
	left := len(without(voters, down...))
	output, _ := w.try("status", w.cluster.file) // checkSignals tests the exit status.
	mayBeReplaced := w.movesVotes() && left == len(voters)-1
	if up, _, stopped := verdictOf(output); !hasShards(w.shape) && !mayBeReplaced && (up != left || stopped != (left <= len(voters)/2)) {
		w.fail(ruleTruth, "the verdict", fmt.Sprintf("%d of %d voters run:\n%s", left, len(voters), output))
	}
	w.checkSignals(without(w.cluster.servers, down...))
	if len(down) <= tolerated {
		w.require(w.serves(w.service.writer), ruleTruth, "the cluster survives fewer failures than its verdict says")
	}
	w.start(down...)
}

var survivalClaim = regexp.MustCompile(`survives (one|\d+)`)

// toleratedFailures returns how many failures every group survives, according to `oarlock status`.
func (w *world) toleratedFailures() int { return w.claimedFailures(w.must("status", w.cluster.file)) }

func (w *world) claimedFailures(status string) int {
	var counts []int
	for _, m := range survivalClaim.FindAllStringSubmatch(status, -1) {
		count, err := strconv.Atoi(strings.Replace(m[1], "one", "1", 1))
		w.own(err)
		counts = append(counts, count)
	}
	if len(counts) == 0 {
		return 0
	}
	return slices.Min(counts)
}

// checkSignals tries a write to every group. If one fails, `oarlock status` must fail too, and the verdict's metric must
// show it.
func (w *world) checkSignals(running []*server) {
	var failed error
	for group := range w.ledgers {
		failed = errors.Join(failed, w.service.writer.writeOnce(group, w.callMax()))
	}
	output, err := w.try("status", w.cluster.file)
	if failed != nil && err == nil && !w.excusesSuccessfulStatus(output, running) {
		w.fail(ruleTruth, "the status succeeds although a group is stopped", fmt.Errorf("%w\n%s", failed, output))
	}
	if failed == nil {
		return
	}
	// A server that reaches no majority cannot tell a stopped cluster from a partition.
	least := verdictUnknown
	if len(running) == len(w.cluster.servers) {
		least = verdictDown
	}
	if levels := w.gaugeValues(running, "oarlock_verdict"); slices.Max(levels) < least {
		w.fail(ruleTruth, "the verdict's metric misses a stopped group", fmt.Errorf("%v: %w\n%s", levels, failed, output))
	}
}

// checkRest requires that a cluster without faults comes to rest: the given time passes without an election, a move or
// an unscheduled full backup.
func (w *world) checkRest(length time.Duration) {
	activity := func() string {
		seen := fmt.Sprint("terms ", w.gaugeValues(w.cluster.servers, "oarlock_term"))
		if hasShards(w.shape) {
			seen += fmt.Sprint(", shards on ", w.shardServers())
		}
		if hasArchive(w.shape) && w.fullInterval() > time.Minute {
			seen += fmt.Sprint(", full backup at ", w.lastFullBackup())
		}
		return seen
	}
	w.require(w.eventually(func() error {
		before := activity()
		time.Sleep(length)
		if after := activity(); after != before {
			return fmt.Errorf("%s; then %s", before, after)
		}
		return nil
	}), ruleProgress, "the cluster does not come to rest")
}
