//go:build linux

package world

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// This file has the moves of a cluster with a witness.

func allowsWitness(s shape) bool {
	return s.groups == 1 && !hasShards(s) && s.way != asPod && !s.withoutWitness
}

func (s *server) isWitness() bool { return s.id == s.cluster.witnessID }

// fullServers returns those of the servers that run the application.
func fullServers(servers []*server) []*server {
	return slices.DeleteFunc(slices.Clone(servers), (*server).isWitness)
}

// provideWitness returns the cluster's witness. It adds one if necessary, or restarts a voter as one.
func (w *world) provideWitness() *server {
	c := w.cluster
	if !slices.ContainsFunc(c.servers, (*server).isWitness) {
		if regulars := c.regulars(); len(regulars) >= 3 && !w.oneIn(3) {
			w.restartEach([]*server{pick(w, regulars...)}, func(s *server) { c.witnessID = s.id })
		} else {
			c.witnessID = c.lastID + 1
			w.growBy(1)
		}
		w.logf("  server %d is a witness", c.witnessID)
	}
	return c.server(c.witnessID)
}

// relyOnWitness makes the witness the only server that has the latest writes. They must survive.
func (w *world) relyOnWitness() {
	c := w.cluster
	w.growTo(2)
	witness := w.provideWitness()
	w.growTo(len(c.regulars()) + len(c.regulars())%2)
	w.checkHealth()
	w.returnVotes()
	full := shuffled(w, fullServers(w.voters()))
	w.refused(w.member("demote", full...)...)
	behind, lost := full[:len(full)/2], full[len(full)-len(full)/2:]
	w.awaitClientsKnowOthers(lost...)
	began := w.Elapsed()
	defer func() {
		w.excused = append(w.excused, period{began - 31*time.Second, w.Elapsed() + time.Minute + w.slack()})
	}()

	w.logf("  %v fall behind, and then %v are lost", behind, lost)
	wake := w.interrupt(behind)
	w.requireServed(w.service.writer, "the service")
	if w.shortLog && !w.slow && !w.oneIn(3) {
		w.awaitCompaction(witness)
	}
	w.cutPower(lost...)
	w.wipe(lost[0])
	if w.oneIn(3) {
		w.restartAtOnce([]*server{witness})
	}
	wake()
	if w.oneIn(2) {
		time.Sleep(w.upTo(10 * time.Second))
		w.hit(pick(w, witness, behind[0]))
	}
	read := w.Elapsed()
	w.observe(w.readCluster(c), read, w.Elapsed(), "the state that a witness has passed on")
	w.start(lost[1:]...)
	w.replaceDisk(lost[0])
	w.checkHealth()
}

// interrupt pauses servers, or cuts their power. They run again when wake returns.
func (w *world) interrupt(servers []*server) (wake func()) {
	if w.oneIn(2) {
		w.cutPower(servers...)
		return func() { w.start(servers...) }
	}
	length := time.Minute + 4*w.slack()
	wakeAt := w.Elapsed() + length
	for _, s := range servers {
		s.process.Pause(length)
	}
	return func() {
		for _, s := range servers {
			s.machine.ResetConnections() // Otherwise the missed entries wait in the sockets.
		}
		time.Sleep(wakeAt - w.Elapsed())
	}
}

// awaitCompaction writes until a server has deleted all entries that it has now.
func (w *world) awaitCompaction(s *server) {
	var last raft.Index
	w.require(w.eventually(func() error {
		_, g, err := w.ask(s)
		if last == 0 {
			last = g.Commit
		}
		if err != nil || g.First > last {
			return err
		}
		for range 8 {
			_, _ = w.store(0, 0, 4<<10, w.callMax()) // The next round makes up for a failed write.
		}
		return fmt.Errorf("its log begins at %d, not after %d", g.First, last)
	}), ruleProgress, "a server does not compact its log")
}

// promoteWitness starts the application on the witness's directory, and lets that server lead.
func (w *world) promoteWitness() {
	defer w.disturbArchive()()
	s := w.provideWitness()
	if w.shortLog && !w.slow && w.oneIn(2) {
		w.awaitCompaction(s)
	}
	w.logf("  starting the application on server %v", s)
	pick(w, w.stop, w.cutPower)(s)
	w.cluster.witnessID = 0
	w.start(s)
	w.checkHealth()
	w.transferTo(s)
}
