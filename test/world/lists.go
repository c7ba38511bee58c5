//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// This file has the moves of clusters whose servers start by themselves: from a list, or as pods.

// growByItself adds servers without a command. The old servers get the longer list in turn, before or after the new ones start.
func (w *world) growByItself(count int) {
	defer w.disturbArchive()()
	c := w.cluster
	old, alone := startingAs(fromList, c.servers), len(c.servers) == 1
	for _, s := range old {
		s.ownList = listOf(c.servers)
	}
	var added []*server
	for range count {
		s := w.list(c, nil)
		s.way, s.arriving = c.way, true
		added = append(added, s)
	}
	order := shuffled(w, slices.Concat(old, added))
	if alone && len(old) == 1 && !w.faultless && !w.oneIn(4) { // The list of the first server lets it found a cluster.
		w.start(added...)
		w.allow(10 * time.Second)
		w.missDisks(old, nil)
		order = old
	}
	w.logf("  giving the new list to %v", order)
	for _, s := range order {
		pick(w, w.stop, w.stop, w.cutPower)(s)
		s.ownList = nil
		w.start(s)
		time.Sleep(w.upTo(10 * time.Second))
		if w.oneIn(3) {
			w.hit(pick(w, pick(w, c.servers, added)...))
		}
	}
	w.awaitMembership(added...)
	w.announce(added)
}

// replaceByItself starts a server whose disk is lost. With a list, it must first fail for the lack of ReplaceDisk.
func (w *world) replaceByItself(s *server) {
	s.arriving = true
	if w.oneIn(3) {
		w.restartAtOnce(without(w.cluster.servers, s))
	}
	if s.way == fromList && w.oneIn(2) {
		s.replaceDisk, s.mayEnd = false, true
		w.start(s)
		w.require(w.eventually(func() error {
			w.requireEmpty("its id has another store", s)
			if s.process.Alive() || !strings.Contains(s.process.Output(), strings.TrimPrefix(oarlock.ErrMemberExists.Error(), "oarlock: ")) {
				return errors.New(lastLines(s.process))
			}
			return nil
		}), ruleProgress, "a server with an empty disk does not report the lost store")
		w.kill(s)
	}
	s.replaceDisk = true
	w.start(s)
	if w.oneIn(2) {
		time.Sleep(w.upTo(2 * time.Second))
		w.hit(pick(w, s, pick(w, w.cluster.servers...)))
	}
	w.awaitMembership(s)
	s.replaceDisk = w.oneIn(3)
}

// membership returns the committed members of a group, once they are not changing.
func (w *world) membership(group raft.GroupID) (m raft.Membership) {
	w.require(w.eventually(func() error {
		return w.asClient(w.callMax(), func(ctx context.Context) error {
			c := w.newClient(w.cluster, serviceName, func(o *client.Options) { o.Group = group })
			at, err := c.Members(ctx)
			if m = at.Membership; err == nil && m.Changing() {
				err = fmt.Errorf("the members of group %d keep changing: %v", group, m)
			}
			return errors.Join(err, c.Close())
		})
	}), ruleProgress, "Client.Members")
	return m
}

// keepMembers notes the members' stores. The returned function requires that they have not changed.
func (w *world) keepMembers(breach string) (check func()) {
	stores := func() (all []string) {
		for _, m := range w.membership(raft.DefaultGroup).Members() {
			all = append(all, fmt.Sprint(m.ID, " ", m.Store))
		}
		slices.Sort(all)
		return all
	}
	before := stores()
	return func() {
		if after := stores(); !slices.Equal(before, after) {
			w.fail(rulePolicy, breach, fmt.Sprintf("%v, then %v", before, after))
		}
	}
}

// restartRemoved starts servers again that were removed. One with a list may have been wiped.
func (w *world) restartRemoved(servers []*server) {
	check := w.keepMembers("a removed server returns by itself")
	w.kill(servers...)
	for _, s := range servers {
		s.mayEnd = true
	}
	var wiped []*server
	// If the list has only removed servers, they are all empty, and may begin a cluster on loopback.
	if len(servers) == 1 && servers[0].way == fromList && len(servers[0].members()) > 1 && w.oneIn(2) {
		wiped = servers
		w.wipe(wiped[0])
	}
	w.start(servers...)
	w.allow(15 * time.Second)
	w.requireEmpty("it was removed", wiped...)
	check()
}

// returnOldDisk starts s on the disk that its present one has replaced. mount must bring the old disk back.
func (w *world) returnOldDisk(s *server, mount func()) {
	check := w.keepMembers("a replaced store returns")
	w.logf("  server %v starts on its old disk", s)
	w.stop(s)
	mountNew := w.unmount(s)
	mount()
	s.mayEnd = true
	w.start(s)
	w.allow(15 * time.Second)
	w.requireServed(w.service.writer, "the service")
	check()
	w.kill(s)
	mountNew()
	w.start(s)
}

// changeList restarts a server with a list that lacks members, or switches it between the list and the operator's file.
func (w *world) changeList() {
	check := w.keepMembers("a list changes the members")
	s := pick(w, w.cluster.servers...)
	w.restartEach([]*server{s}, func(s *server) {
		switch {
		case s.way == fromFile:
			s.way = fromList
		case w.oneIn(3):
			s.way = fromFile
		default:
			others := shuffled(w, without(w.cluster.servers, s))
			s.ownList = listOf(append(others[:w.random.IntN(len(others)+1)], s))
		}
		w.logf("  server %v starts from %s, %v", s, s.way, s.ownList)
	})
	w.allow(15 * time.Second)
	s.ownList = nil
	check()
}

// forgetDisks starts some or all servers while their disks are not mounted. Some of the others stay down.
func (w *world) forgetDisks() {
	w.checkHealth()
	missing := shuffled(w, startingAs(w.cluster.way, w.cluster.servers))
	if len(missing) == 0 {
		return
	}
	if !w.oneIn(3) {
		missing = missing[:1+w.random.IntN(len(missing))]
	}
	others := shuffled(w, without(w.cluster.servers, missing...))
	silent := others[:pick(w, len(others), w.random.IntN(len(others)+1))]
	voters := w.voters()
	// A store may be replaced only if the others have a majority.
	mayReplace := 2*len(without(voters, slices.Concat(missing, silent)...)) > len(voters)
	if mayReplace && w.cluster.way == asPod {
		silent = others
	}
	for _, s := range missing {
		s.replaceDisk = !mayReplace && w.oneIn(2)
	}
	w.missDisks(missing, silent)
	w.checkHealth()
}

// missDisks restarts the missing servers on empty disks, while the silent ones are down. Then the disks return.
func (w *world) missDisks(missing, silent []*server) {
	defer w.disturbArchive()()
	c, began := w.cluster, w.Elapsed()
	w.checkOneHistory()
	history := c.history
	w.stopClients()
	w.logf("  the disks of %v are missing, and %v are down", missing, silent)
	w.cutPower(slices.Concat(missing, silent)...)
	mounts := map[*server]func(){}
	for _, s := range missing {
		mounts[s] = w.unmount(s)
		s.mayEnd = true // It fails if it finds a leader.
		w.start(s)
	}
	w.allow(30 * time.Second)
	w.checkOneHistory()
	listsAnotherStore := len(missing) < len(missing[0].members())
	if c.way == fromList && listsAnotherStore && w.oneIn(2) {
		w.refused(bootstrapArgs(missing[0], 10*time.Second)...)
	}
	if c.way == asPod || !c.beginsUnasked() || listsAnotherStore {
		w.requireEmpty("its disk is only missing", missing...)
	}
	if c.way == asPod || slices.ContainsFunc(missing, func(s *server) bool { return s.replaceDisk }) {
		w.kill(missing...) // They would replace their stores as soon as the others have a majority.
	}
	for _, s := range shuffled(w, slices.Concat(missing, silent)) {
		if mount := mounts[s]; mount != nil {
			w.kill(s)
			mount()
		}
		w.start(s)
		time.Sleep(w.upTo(10 * time.Second))
	}
	c.history = history
	w.startClients()
	w.excused = append(w.excused, period{began - 31*time.Second, w.Elapsed() + 10*time.Second + w.slack()})
}
