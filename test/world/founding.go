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

	"github.com/oarlock/oarlock/client"
)

// This file begins clusters whose servers start by themselves: from a list, or as pods.

// beginAnew replaces the cluster by an empty one.
func (w *world) beginAnew() {
	w.abandonCluster()
	w.createCluster(pick(w, 1, 1, 2, 3, 3, 3, 5))
}

func (w *world) abandonCluster() {
	w.service.suspend()
	w.killArchiver()
	w.retire(w.cluster.servers...)
	w.upgrade, w.backups = upgradeAhead, nil
}

// restoreFromList starts a new cluster whose servers all get the same backup.
func (w *world) restoreFromList(b backup) {
	c := w.newCluster(pick(w, 1, 2, 3, 3, 3, 5))
	c.initialBackup, c.founders = b.args[0], c.founders[:1]
	w.writeConfig(c, c.file)
	w.cluster = c
	w.result.Restores++
	w.found(b.state)
	if w.oneIn(2) {
		c.initialBackup = ""
	}
}

// found starts the servers of a new cluster in random order, and disturbs them while they begin. The cluster must then
// have the given state, and the writes that it has acknowledged meanwhile.
func (w *world) found(first state) {
	c := w.cluster
	w.beginEras(first)
	if c.placedBackup != "" {
		w.placeBackup()
	}
	w.startAllButOne()
	stopWriting := w.writeWhileFounding()
	if c.placedBackup != "" && w.mishap(2) {
		w.crashAtEachSync()
	}
	if c.way == asPod {
		w.createPod(c.servers[0])
		w.own(os.WriteFile(filepath.Join(c.servers[0].disk(), "found"), nil, 0o600))
	}
	w.start(slices.DeleteFunc(slices.Clone(c.servers), func(s *server) bool { return s.process != nil })...)
	finishBootstrap := w.beginBootstrap()
	lostDisk := w.disturbFounding()
	finishBootstrap(lostDisk)
	if c.isRestored() && hasShards(w.shape) {
		w.allow(w.upTo(time.Minute)) // The shards are copied last.
	}
	stopWriting()
	hasLaterSteps := c.isRestored() || w.groups > 1
	if lostDisk && (hasLaterSteps && w.isStuckAsDocumented() || w.hasBootstrappedTooLate()) {
		w.logf("  emptying all directories")
		w.kill(c.servers...)
		for _, s := range c.servers {
			w.wipe(s)
		}
		if c.archive != "" { // The archiver refuses a destination with another history.
			w.own(os.RemoveAll(c.archive))
		}
		w.found(first)
		return
	}
	w.awaitMembership(c.servers...)
	w.checkOneHistory()
	w.checkRestoreReports()
	if c.way == fromList && w.mishap(4) {
		w.refused(bootstrapArgs(pick(w, c.servers...), w.callMax())...)
	}
	c.noBootstrap = c.way == fromList && (w.oneIn(3) || c.noBootstrap) // With a placed backup, the servers may already run with it.
}

// startAllButOne starts the servers that must still wait. Sometimes all have run before, with options that forbid a start.
func (w *world) startAllButOne() {
	c := w.cluster
	order := shuffled(w, c.servers)
	for _, s := range order {
		s.arriving = true
	}
	if c.way == fromList && c.placedBackup == "" && w.mishap(4) {
		why := "founding is forbidden"
		if len(order) >= 3 && w.oneIn(2) {
			why, order[0].ownList = "the lists differ", listOf(without(c.servers, order[1]))
		} else {
			c.noBootstrap = true
		}
		w.logf("  starting all while %s", why)
		w.start(order...)
		w.allow(10 * time.Second)
		w.requireEmpty(why, order...)
		w.stop(order...)
		c.noBootstrap, order[0].ownList = false, nil
	}
	w.logf("  starting %v", order)
	for i, s := range order[:len(order)-1] {
		w.start(s)
		time.Sleep(w.upTo(time.Minute))
		w.requireEmpty("another has not answered", order[:i+1]...)
	}
	if c.needsBootstrap() && len(order) > 1 && w.mishap(2) { // It must leave no permission behind.
		w.refused(bootstrapArgs(order[0], 5*time.Second)...)
	}
}

// disturbFounding crashes servers soon after one has begun to write. It reports whether a disk was lost.
func (w *world) disturbFounding() (lostDisk bool) {
	if w.scriptedFounding != nil {
		w.scriptedFounding()
		return false
	}
	if w.faultless {
		return false
	}
	c := w.cluster
	for range w.random.IntN(5) {
		s := pick(w, c.servers...)
		for limit := w.Elapsed() + w.callMax(); !s.hasFiles() && w.Elapsed() < limit; {
			time.Sleep(5*time.Millisecond + w.syncTime/2)
		}
		time.Sleep(w.upTo(time.Second + 20*w.exchangeTime()))
		if w.oneIn(4) {
			w.injectFault()
			continue
		}
		crashed := pick(w, []*server{s}, []*server{s}, []*server{pick(w, c.servers...)}, shuffled(w, c.servers))
		w.logf("  crashing %v", crashed)
		pick(w, w.kill, w.cutPower)(crashed...)
		if c.way == fromList && len(c.regulars()) >= 3 && !lostDisk && w.oneIn(3) {
			w.logf("  server %v loses its disk", crashed[0])
			w.wipe(crashed[0])
			if c.placedBackup != "" && crashed[0] == c.servers[0] {
				w.copyBackupTo(crashed[0])
			}
			lostDisk, crashed[0].replaceDisk = true, true
		}
		time.Sleep(w.upTo(10 * time.Second))
		w.start(crashed...)
	}
	return lostDisk
}

// isStuckAsDocumented reports whether a new cluster has lost a disk at a time at which docs/reference/limits.md says that it must
// begin again: before all restored groups had three voters, or before all further groups were bootstrapped.
func (w *world) isStuckAsDocumented() bool {
	if w.hasLostUncopiedShard() {
		return true
	}
	if w.eventually(func() error { return w.areMembers(w.cluster.servers...) }) == nil {
		return false
	}
	born, hasThreeVoters := map[uint64]bool{}, false
	for _, s := range w.cluster.servers {
		status, g, _ := w.ask(s) // A server that does not answer shows nothing.
		at := g.Membership
		hasThreeVoters = hasThreeVoters || len(at.Membership.Voters) >= 3 && !at.Membership.Joint() && at.Index <= g.Commit
		for _, other := range status.Groups {
			if other.Born {
				born[uint64(other.Group)] = true
			}
		}
	}
	if w.cluster.isRestored() {
		return !hasThreeVoters
	}
	return born[1] && len(born) < w.groups
}

// hasBootstrappedTooLate reports whether late confirmations have completed a bootstrap that another server had given up, so
// that no majority of its stores is left (docs/reference/limits.md). No server may have a term, so nothing was written.
func (w *world) hasBootstrappedTooLate() bool {
	servers := w.cluster.servers
	hasGivenUp := slices.ContainsFunc(servers, func(s *server) bool {
		return s.process != nil && strings.Contains(s.process.Output(), "deleted an empty store whose bootstrap cannot finish")
	})
	if !hasGivenUp || w.eventually(func() error { return w.areMembers(servers...) }) == nil {
		return false
	}
	voters, left := 0, 0
	for _, s := range servers {
		status, g, _ := w.ask(s) // A server without a store has no group.
		if g.Term != 0 {
			return false
		}
		if m := g.Membership.Membership; g.Born && m.IsVoter(status.Server, status.Store) {
			voters, left = len(m.Voters), left+1
		}
	}
	return left > 0 && left <= voters/2
}

// writeWhileFounding writes to group 1 until stop is called. No write may succeed before most of a list are voters.
func (w *world) writeWhileFounding() (stop func()) {
	var writer sync.WaitGroup
	stopped := false
	for shard := 0; shard < w.shards && w.cluster.isRestored(); shard++ {
		writer.Go(func() { w.writeToRestoredShard(shard, &stopped) })
	}
	writer.Go(func() {
		for pause := 10 * time.Millisecond; !stopped; pause += pause / 8 {
			time.Sleep(pause)
			err := w.asClient(time.Second+w.slack(), func(ctx context.Context) error {
				c := w.newClient(w.cluster, serviceName, func(o *client.Options) { o.Sessionless = true })
				_, err := w.write(ctx, w.ledgers[0], c)
				return errors.Join(err, c.Close())
			})
			if err == nil && w.cluster.way == fromList {
				w.requireMajorityOfList()
			}
		}
	})
	return func() {
		stopped = true
		writer.Wait()
	}
}

// requireMajorityOfList asks the first server, which is the one that restores a backup.
func (w *world) requireMajorityOfList() {
	servers := w.cluster.regulars()
	_, g, err := w.ask(servers[0])
	if voters := g.Membership.Membership.Voters; err == nil && g.Role == "leader" && len(voters) <= len(servers)/2 && !servers[0].replaceDisk {
		w.fail(rulePolicy, "a minority of the list acknowledges a write", fmt.Sprint("the voters are ", voters))
	}
}
