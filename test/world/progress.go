//go:build linux

package world

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// This file has the moves that inject no fault, and check the rules of progress and economy in a slow environment.

// ballastSlots is the number of large values that a group's state can hold beside the test value.
const ballastSlots = 8

// store writes random bytes to a slot of a group, and returns the index of the write.
func (w *world) store(group, slot, bytes int, limit time.Duration) (index uint64, err error) {
	data := make([]byte, 0, bytes+8)
	for len(data) < bytes {
		data = binary.LittleEndian.AppendUint64(data, rand.Uint64())
	}
	err = w.asClient(limit, func(ctx context.Context) (err error) {
		index, err = w.service.store(ctx, w.service.writer.groups[group], slot, data[:bytes])
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("%d bytes to %s, within %v: %w", bytes, w.ledgers[group].name, limit, err)
	}
	return index, nil
}

func (w *world) mustStore(group, slot, bytes int) {
	_, err := w.store(group, slot, bytes, w.callMax())
	w.require(err, ruleProgress, "a write fails without a fault")
}

// varyBallast sometimes gives a group a large value before a move, so that the move's snapshots, backups and feeds take
// their time. It removes the value of the move before, because large states cost processor time.
func (w *world) varyBallast() {
	if w.ballasted != nil {
		w.mustStore(*w.ballasted, 0, 0)
		w.ballasted = nil
	}
	if w.slow && w.oneIn(3) {
		group := w.random.IntN(len(w.ledgers))
		w.logf("  storing %d bytes in %s", w.commandBytes, w.ledgers[group].name)
		w.mustStore(group, 0, w.commandBytes)
		w.ballasted = &group
	}
}

// dropBallast empties the first slots of a group.
func (w *world) dropBallast(group, slots int) {
	var writers sync.WaitGroup
	for slot := range slots {
		writers.Go(func() { w.mustStore(group, slot, 0) })
	}
	writers.Wait()
}

// settle waits until the effects of earlier moves are over: every replica is up to date, and the leaders are in place.
func (w *world) settle() {
	for group := range w.ledgers {
		w.dropBallast(group, 1) // A rollback may have brought ballast back.
	}
	w.checkHealth()
	if len(w.ledgers) > 1 { // The servers spread the leaderships.
		w.checkRest(time.Minute)
	}
}

// traffic is what a server has received from the others.
type traffic struct{ bytes, messages int }

func (t traffic) since(before traffic) traffic {
	return traffic{t.bytes - before.bytes, t.messages - before.messages}
}

// headerBytesMin is the size of a header, or of a heartbeat of one group.
const headerBytesMin = 64

// payload returns the bytes without heartbeats and headers, which have the given size.
func (t traffic) payload(headerBytes int) int { return t.bytes - headerBytes*t.messages }

// received returns the traffic of a server since its start.
func (w *world) received(s *server) traffic {
	gauges, err := w.scrape(s)
	w.require(err, ruleProgress, "a scrape")
	return traffic{int(gauges["oarlock_received_bytes_total"][0].value), int(gauges["oarlock_received_messages_total"][0].value)}
}

// heartbeatBytes returns the size of the messages that a server receives while the cluster is idle.
func (w *world) heartbeatBytes(s *server) int {
	before := w.received(s)
	time.Sleep(3 * time.Second)
	idle := w.received(s).since(before)
	return max(headerBytesMin, idle.bytes/max(1, idle.messages))
}

// requireEconomy requires that a server has received at most 1.3 times the large values that it needed. The small entries
// and states of the service have a fixed allowance.
func (w *world) requireEconomy(s *server, received, needed int) {
	const smallBytes = 64 << 10
	if received > (needed+smallBytes)*13/10 {
		w.fail(ruleEconomy, "a follower receives too much", fmt.Sprintf("server %v: %d bytes for %d", s, received, needed))
	}
}

// keepLeaders notes the terms on the given servers. The returned function requires that they have not changed.
func (w *world) keepLeaders(servers ...*server) (check func()) {
	before := w.gaugeValues(servers, "oarlock_term")
	return func() {
		if after := w.gaugeValues(servers, "oarlock_term"); !slices.Equal(before, after) && !w.hasSlowAmongFast() {
			w.fail(ruleProgress, "a leader is replaced without a fault", fmt.Sprintf("terms %v, then %v", before, after))
		}
	}
}

// loadBytes returns how much a move writes to keep the worst link busy for a while, but not the processor.
func (w *world) loadBytes() int { return min(16*w.bytesPerSecond(), 2<<20) }

// saturate lets clients write large commands as fast as they can, among small calls. Every call must succeed, no leader
// may change, and no follower may receive the commands twice.
func (w *world) saturate() {
	w.growTo(2)
	w.settle()
	defer w.disturbArchive()() // An archiver with a slower link falls behind a short log.
	group, bytes := w.random.IntN(len(w.ledgers)), pick(w, w.commandBytes, w.commandBytes, w.commandBytes/10)
	count := max(2, w.loadBytes()/bytes)
	clients := min(count, pick(w, 1, 4, 16))
	count -= count % clients
	w.logf("  %d clients write %d commands of %d bytes to %s", clients, count, bytes, w.ledgers[group].name)
	// A call may wait for the commands of all clients: on its way to the leader, to the followers, and behind a feed.
	limit := w.callMax() + 3*w.transferTime(clients*bytes)
	before, headerBytes := map[*server]traffic{}, map[*server]int{}
	for _, s := range w.cluster.servers {
		headerBytes[s] = w.heartbeatBytes(s)
		before[s] = w.received(s)
	}
	checkLeaders := w.keepLeaders(w.cluster.servers...)
	w.service.stir()
	stopCalls := w.keepCalling(limit)
	var writers sync.WaitGroup
	for range clients {
		writers.Go(func() {
			for range count / clients {
				_, err := w.store(group, 0, bytes, limit)
				w.require(err, ruleProgress, "a write fails without a fault")
			}
		})
	}
	writers.Wait()
	stopCalls()
	w.dropBallast(group, 1)
	w.must("member", "wait", w.cluster.file)
	checkLeaders()
	for _, s := range fullServers(w.cluster.servers) { // A witness also fetches snapshots.
		w.requireEconomy(s, w.received(s).since(before[s]).payload(headerBytes[s]), count*bytes)
	}
}

// keepCalling makes small writes and reads until stop is called. Each must succeed within limit.
func (w *world) keepCalling(limit time.Duration) (stop func()) {
	var calling sync.WaitGroup
	stopped := false
	calling.Go(func() {
		for ; !stopped; time.Sleep(time.Second) {
			w.require(w.service.writer.writeOnce(rand.N(len(w.ledgers)), limit), ruleProgress, "a write fails without a fault")
			_, err := w.service.reader.read(limit)
			w.require(err, ruleProgress, "a read fails without a fault")
		}
	})
	return func() {
		stopped = true
		calling.Wait()
	}
}

// catchUp starts a follower that is far behind, while clients write half as fast as its link. It must become up to date
// although they continue. With a short log, it needs a snapshot.
func (w *world) catchUp() {
	w.growTo(3)
	w.settle()
	if len(w.voters()) < 3 {
		return
	}
	defer w.disturbArchive()()
	leader := w.leader()
	follower := pick(w, without(fullServers(w.cluster.servers), leader)...)
	w.stop(follower)
	w.requireServed(w.service.writer, "the service")
	slotBytes := w.loadBytes() / (ballastSlots - 1)
	for slot := 1; slot < ballastSlots; slot++ {
		_, err := w.store(0, slot, slotBytes, w.taskMax())
		w.require(err, ruleProgress, "a write fails without a fault")
	}
	checkLeader := func() {}
	if len(w.ledgers) == 1 { // Otherwise the servers move leaderships to the follower.
		checkLeader = w.keepLeaders(leader)
	}
	w.logf("  server %v returns", follower)
	w.start(follower)
	load := w.writeSteadily()
	w.awaitUpToDate(follower, load)
	load.stop()
	checkLeader()
	w.requireEconomy(follower, w.received(follower).payload(headerBytesMin), w.loadBytes()+load.bytes)
	w.dropBallast(0, ballastSlots)
}

// steadyLoad is a series of writes to group 1, at a fixed rate.
type steadyLoad struct {
	bytes int    // the size of the writes that have begun
	index uint64 // the highest index of an acknowledged write
	stop  func() // ends the series, and waits for its writes
}

// writeSteadily writes at half the speed of the worst link, or less if that would cost much processor time.
func (w *world) writeSteadily() *steadyLoad {
	const interval = 500 * time.Millisecond
	bytesPerSecond := min(w.bytesPerSecond(), 2*megabit) / 2
	if w.archive == archiveInServers { // The archiver may read the entries over the follower's link.
		bytesPerSecond /= 2
	}
	bytes := bytesPerSecond / int(time.Second/interval)
	var writers sync.WaitGroup
	stopped := false
	load := &steadyLoad{stop: func() {
		stopped = true
		writers.Wait()
	}}
	writers.Go(func() {
		for ; !stopped; time.Sleep(interval) {
			load.bytes += bytes
			writers.Go(func() {
				index, err := w.store(0, 0, bytes, w.callMax()+3*w.transferTime(w.loadBytes()))
				w.require(err, ruleProgress, "a write fails without a fault")
				load.index = max(load.index, index)
			})
		}
	})
	return load
}

// awaitUpToDate waits until a follower executes the writes of load almost as soon as they are acknowledged.
func (w *world) awaitUpToDate(follower *server, load *steadyLoad) {
	// Half of the link is free for the backlog. The follower's start and its snapshot add to that.
	deadline := w.Elapsed() + w.taskMax() + 2*w.transferTime(w.loadBytes())
	for {
		due := load.index
		time.Sleep(time.Second + w.link.Queue + 2*w.exchangeTime())
		w.requireRunning(w.cluster.servers...)
		gauges, err := w.scrape(follower)
		var applied uint64
		for _, m := range gauges["oarlock_applied_index"] {
			if m.labels["group"] == "1" {
				applied = uint64(m.value)
			}
		}
		if due != 0 && applied >= due {
			return
		}
		if err == nil { // Fail early: a follower that fetches snapshots until the deadline costs much processor time.
			w.requireEconomy(follower, w.received(follower).payload(headerBytesMin), w.loadBytes()+load.bytes)
		}
		if w.Elapsed() > deadline {
			w.fail(ruleProgress, "a follower does not catch up", fmt.Sprintf("server %v has executed %d of %d entries (%v)", follower, applied, due, err))
		}
	}
}

// loseNameServers makes the servers' lookups fail, and breaks their connections. They must reach each other at the
// addresses that they know.
func (w *world) loseNameServers() {
	w.settle()
	defer w.disturbArchive()()
	k := w.service.writer
	w.requireServed(k, "the service")
	w.logf("  all lookups of the servers fail")
	var ends []func()
	for _, s := range w.cluster.servers {
		ends = append(ends, s.machine.FailLookups())
		s.machine.ResetConnections()
	}
	w.require(w.serves(k), ruleProgress, "the loss of the name servers stops the cluster")
	for _, end := range ends {
		end()
	}
}

// renumber restarts one or all servers with the same host names at new addresses. No command is needed after that.
func (w *world) renumber() {
	defer w.disturbArchive()()
	moved := pick(w, w.cluster.servers, []*server{pick(w, w.cluster.servers...)})
	w.logf("  servers %v get new addresses", moved)
	pick(w, w.stop, w.cutPower)(moved...)
	for _, s := range moved {
		w.own(s.machine.Renumber())
	}
	w.start(moved...)
	w.checkHealth()
}
