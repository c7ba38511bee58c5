//go:build linux

package world

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock"
)

func (w *world) createSet(name string, count int) []string {
	return []string{"shards", "create", w.cluster.file, name, "--kind", w.kind(), "--count", fmt.Sprint(count)}
}

func (w *world) deleteSet(name string) []string {
	return []string{"shards", "delete", w.cluster.file, name, "--confirm", name}
}

// shardIDs returns the servers of each shard in the main set.
func (w *world) shardIDs() (ids [][]oarlock.ServerID) {
	var list struct {
		Shards []struct{ Servers []oarlock.ServerID }
	}
	w.decode(w.must("group", "list", w.cluster.file, "--set", setName, "--json"), &list)
	for _, shard := range list.Shards {
		ids = append(ids, shard.Servers)
	}
	return ids
}

// shardServers waits until no shard is moving, and returns the servers of each shard in the main set.
func (w *world) shardServers() (servers [][]*server) {
	w.must("balance", w.cluster.file)
	servers = make([][]*server, w.shards)
	for i, ids := range w.shardIDs() {
		for _, id := range ids {
			servers[i] = append(servers[i], w.cluster.server(id))
		}
	}
	return servers
}

// backUpDuring takes a backup while work runs concurrently.
func (w *world) backUpDuring(work func()) {
	var operator sync.WaitGroup
	operator.Go(func() {
		time.Sleep(w.upTo(2 * time.Second))
		work()
	})
	w.takeBackup()
	operator.Wait()
}

// createAndDeleteSet creates a second shard set and deletes it again, sometimes during a backup.
func (w *world) createAndDeleteSet() {
	began, kept := w.Elapsed(), len(w.backups)
	if w.oneIn(2) {
		w.perform(w.createSet("other", 3)...)
		if w.upgrade == upgradeHeld {
			w.checkHold()
		}
		w.perform(w.deleteSet("other")...)
	} else {
		w.backUpDuring(func() {
			w.must(w.createSet("other", 3)...)
			w.must(w.deleteSet("other")...)
		})
	}
	// Exclude this period's backups and times from later restores. A rollback refuses a backup that contains the deleted
	// set, and docs/operate/backup.md lists such times as exceptions.
	w.backups, w.dubious = w.backups[:kept], append(w.dubious, period{began - 31*time.Second, w.Elapsed() + time.Minute})
}

// pauseBalancing pauses the balancing until resume is called. No such time is restored, because the pause would return too.
func (w *world) pauseBalancing() (resume func()) {
	began := w.Elapsed()
	w.must("balance", w.cluster.file, "--pause")
	return func() {
		w.perform("balance", w.cluster.file, "--resume")
		w.dubious = append(w.dubious, period{began - accuracy, w.Elapsed() + accuracy})
	}
}

func (w *world) moveShards() {
	w.growTo(4)
	shard := w.random.IntN(w.shards)
	holders := w.shardServers()[shard]
	from, to := pick(w, holders...), pick(w, without(w.cluster.servers, holders...)...)
	if w.oneIn(2) {
		voted := slices.Contains(w.voters(), from)
		w.backUpDuring(func() { w.must(w.member("drain", from)...) })
		w.perform(append(w.member("drain", from), "--cancel")...)
		if voted && len(w.voters()) < min(5, len(w.cluster.servers)) {
			w.must(w.member("promote", from)...)
		}
	} else if !w.zones {
		resume := w.pauseBalancing()
		w.perform("group", "move", w.cluster.file, fmt.Sprint(setName, "/", shard), from.String(), to.String())
		resume()
	}
	w.perform("balance", w.cluster.file)
}

// deleteSetByMistake deletes the main shard set, and restores it from a backup or the archive.
func (w *world) deleteSetByMistake() {
	b := w.earlierState()
	defer w.disturbArchive()()
	var level []struct{ Level uint64 }
	w.decode(w.must("upgrade", "status", w.cluster.file, "--json"), &level)
	if len(b.args) == 1 && b.args[0] == b.cluster.archive { // The archive's newest state has changed since.
		b = w.takeBackup()
	}
	w.replaceState(func() state {
		fromEnd := hasArchive(w.shape) && w.oneIn(2)
		if fromEnd {
			b = w.deleteArchivedSet()
		} else {
			w.must(w.deleteSet(setName)...)
		}
		if level[0].Level < 2 || w.oneIn(3) {
			w.must(w.createSet(setName, w.shards)...)
			w.perform(w.rollBackSet(b)...)
		} else if !fromEnd || w.attempt(w.rollBackSet(backup{args: b.args[:1], cluster: b.cluster})...) != nil {
			w.fillSet(b)
		}
		w.service.connect()
		return append(state{unknown}, b.state[1:]...)
	})
}

// deleteArchivedSet deletes the main set once all its writes are archived, and waits until the archive has the deletion.
// The result chooses the set by its id. The service must be suspended.
func (w *world) deleteArchivedSet() backup {
	archivedID := func() (id uint64) {
		var info struct {
			Sets []struct {
				Name string
				ID   uint64
			}
		}
		w.decode(w.must("backup", "--from-archive", w.cluster.archive, w.newBackupFile(), "--partial", "--json"), &info)
		for _, set := range info.Sets {
			if set.Name == setName {
				id = set.ID
			}
		}
		return id
	}
	b, due := backup{cluster: w.cluster}, w.Elapsed()
	w.require(w.eventually(func() (err error) {
		time.Sleep(5 * time.Second)
		if b.state, err = w.restore(w.cluster.archive); err == nil && !slices.Equal(b.state, w.readCluster(w.cluster)) {
			err = errors.New("its newest state differs from the cluster's")
		}
		return err
	}), ruleProgress, "the archive does not catch up")
	w.observe(b.state, due, w.Elapsed(), "the newest state of the archive")
	b.args = []string{w.cluster.archive, fmt.Sprint("--set-id=", archivedID())}
	w.must(w.deleteSet(setName)...)
	w.require(w.eventually(func() error {
		time.Sleep(5 * time.Second)
		if archivedID() != 0 {
			return errors.New("it still has the deleted set")
		}
		return nil
	}), ruleProgress, "the archive does not catch up")
	return b
}

func (w *world) rollBackSet(b backup) []string {
	return slices.Concat([]string{"rollback", w.cluster.file}, b.args,
		[]string{"--shards", setName, "--confirm", w.cluster.id.String(), fmt.Sprint("--other-cluster=", b.cluster != w.cluster)})
}

// fillSet brings the data of the missing main set back. Meanwhile, no shard may answer with anything else.
func (w *world) fillSet(b backup) {
	var reader sync.WaitGroup
	filled := false
	reader.Go(func() {
		for pause := 10 * time.Millisecond; !filled; pause += pause / 4 {
			time.Sleep(pause)
			k, err := w.connect(w.cluster, serviceName)
			if err != nil {
				continue // The set does not exist yet.
			}
			s, _ := k.read(time.Second)
			k.close()
			for i := 1; i < len(s); i++ {
				if s[i] != unknown && s[i] != b.state[i] {
					w.fail(ruleLedger, "a shard answers before it has its data", w.ledgers[i].name)
				}
			}
		}
	})
	w.perform(w.rollBackSet(b)...)
	filled = true
	reader.Wait()
}

// recoverShards stops or pauses two servers of a shard. It then recovers each shard that has lost its majority from the
// remaining replica.
func (w *world) recoverShards() {
	w.growTo(5)
	holders := w.shardServers()
	w.checkHealth()
	if len(w.voters()) < 5 {
		return
	}
	defer w.disturbArchive()()
	lost := shuffled(w, pick(w, holders...))[:2]
	others := without(w.cluster.servers, lost...)
	hang := 5*time.Minute + 10*w.slack()
	hanging, wakeAt := w.oneIn(3), w.Elapsed()+hang
	w.service.suspend() // Suspend first: workers in a paused process could not finish their calls.
	w.logf("  losing %v", lost)
	if hanging {
		lost[0].process.Pause(hang)
		lost[1].process.Pause(hang)
		w.restartAtOnce(others) // Break the connections, so that no news of the recovery queues up for paused servers.
	} else {
		w.cutPower(lost...)
	}
	nodes := []*oarlock.Node{lost[0].node, lost[1].node}
	lost[0].node, lost[1].node = nil, nil
	w.replaceState(func() state { return w.recoverEach(holders, lost) })
	w.requireServed(w.service.writer, "the service")
	switch {
	case hanging:
		w.service.suspend()
		time.Sleep(wakeAt - w.Elapsed() - time.Second)
		w.cutPower(others...)
		time.Sleep(w.between(time.Second, 10*time.Second))
		lost[0].node, lost[1].node = nodes[0], nodes[1]
		w.readWhatAnswers()
		w.start(others...)
		w.service.resume()
	case w.oneIn(3):
		w.cutPower(others...)
		w.boot(lost, others)
	case w.oneIn(2):
		w.start(lost...)
	default:
		w.remove(lost...)
	}
	w.discardOldGroups()
}

func (w *world) restartAtOnce(servers []*server) {
	w.cutPower(servers...)
	w.start(servers...)
}

// recoverEach recovers every shard that has only one replica left, and returns those shards' values. A value may lack the
// latest writes, but must otherwise be correct.
func (w *world) recoverEach(holders [][]*server, lost []*server) state {
	w.allow(10 * time.Second)
	for shard, servers := range holders {
		if len(without(servers, lost...)) == 1 {
			w.must("recover", w.cluster.file, "--group", fmt.Sprint(setName, "/", shard), "--accept-loss", "--confirm", w.cluster.id.String())
		}
	}
	s := w.readCluster(w.cluster)
	for i := range s {
		if i == 0 || len(without(holders[i-1], lost...)) > 1 {
			s[i] = unknown
		}
	}
	w.require(w.explain(s, w.cluster.began, w.Elapsed()), ruleLedger, "the state of a recovered shard")
	w.service.connect() // Replace the clients, because a feed does not continue across a recovery.
	return s
}

// discardOldGroups discards the groups that a recovery has replaced, by running the commands that `oarlock status` suggests.
func (w *world) discardOldGroups() {
	w.must("member", "wait", w.cluster.file)
	output, _ := w.try("status", w.cluster.file)
	for line := range strings.Lines(output) {
		if _, command, ok := strings.Cut(line, "`oarlock recover "); ok && strings.Contains(command, "--discard") {
			words := strings.Fields(command)
			w.must("recover", w.cluster.file, "--group", words[slices.Index(words, "--group")+1], "--discard", "--confirm", w.cluster.id.String())
		}
	}
}

// addByZone adds a server without faults. It must not remain a learner if its vote would relieve a zone with the majority.
func (w *world) addByZone() {
	w.checkHealth()
	added := w.prepare(1)[0]
	w.start(added)
	w.must(w.member("add", added)...)
	voters, zones := w.voters(), map[string]int{added.zone: 0}
	for _, s := range voters {
		zones[s.zone]++
	}
	for zone, count := range zones {
		if len(zones) == 3 && 2*count > len(voters) && zone != added.zone && !slices.Contains(voters, added) {
			w.fail(rulePolicy, "an addition leaves the majority in one zone", zones)
		}
	}
}

// loseZone cuts the power in one of three zones, and requires every group to stay writable. It first follows the
// advice of `oarlock status` on zones.
func (w *world) loseZone() {
	w.growTo(pick(w, 4, 5, 5))
	if len(w.cluster.servers) < serversMax {
		w.addByZone()
	}
	zones := map[string][]*server{}
	for _, s := range w.cluster.servers {
		zones[s.zone] = append(zones[s.zone], s)
	}
	w.shardServers()
	w.checkHealth()
	if len(zones) < 3 {
		return
	}
	for line := range strings.Lines(w.must("status", w.cluster.file)) {
		if strings.HasPrefix(line, "  oarlock member ") { // Follow the advice on a zone with too many voters.
			w.must(strings.Fields(line)[1:]...)
		}
	}
	defer w.disturbArchive()()
	lost := zones[pick(w, "a", "a", "b", "c")]
	w.logf("  losing %v", lost)
	w.cutPower(lost...)
	if err := w.serves(w.service.writer); err != nil {
		w.fail(ruleProgress, "the loss of one zone stops a group", err)
	}
	w.start(lost...)
}

// addUnfitServers adds servers whose shard state machines fail. The shards must keep their working replicas.
func (w *world) addUnfitServers() {
	w.growTo(pick(w, 3, 4))
	if len(w.cluster.servers) > 4 {
		return
	}
	old, refusing := slices.Clone(w.cluster.servers), len(w.cluster.servers) == 4
	w.shardServers()
	w.requireServed(w.service.writer, "the service") // Give every shard a command to fail at.
	unfit := w.prepare(serversMax - len(old) - w.random.IntN(2))
	for _, s := range unfit {
		s.defects = defects{refusesShards: refusing, failsInShards: !refusing}
	}
	w.start(unfit...)
	w.must(w.member("add", unfit...)...)
	time.Sleep(time.Minute)
	defer w.disturbArchive()()
	down := pick(w, old...)
	w.kill(down)
	w.require(w.serves(w.service.writer), ruleProgress, "shards have moved to replicas that cannot work")
	// Shorten the drain's timeout: the default of one hour would cost minutes of processor time.
	if _, err := w.repeat(append(w.member("drain", down), "--timeout", w.taskMax().String())...); refusing && err != nil {
		w.fail(ruleProgress, "a drain waits for a server that takes no shards", err)
	}
	w.start(down)
	w.must(append(w.member("drain", down), "--cancel")...)
	for _, s := range unfit {
		w.stop(s)
		s.defects = defects{}
		w.start(s)
	}
	w.checkHealth()
}
