//go:build linux

package world

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// growByInvitation adds waiting servers with `member add`, while the old servers keep running with their old lists.
func (w *world) growByInvitation(count int) {
	defer w.disturbArchive()()
	c := w.cluster
	old := slices.Clone(c.servers)
	if c.beginsUnasked() {
		w.requireNoBootstrap()
	} else { // The option may have been chosen after the servers' last start.
		w.restartEach(startingAs(fromList, old), func(*server) {})
	}
	for _, s := range old {
		s.ownList = listOf(old)
	}
	var added []*server
	for range count {
		added = append(added, w.startWaiting(pick(w, nil, old)))
	}
	if w.oneIn(2) {
		w.perform(w.member("add", added...)...)
	} else {
		w.addTogether(added)
	}
	w.awaitMembership(added...)
	w.announce(added)
	if w.faultless || w.oneIn(2) {
		w.restartAtOnce(c.servers)
	} else if listed := startingAs(fromList, old); len(listed) > 0 {
		for _, s := range listed {
			s.replaceDisk = false
		}
		w.missDisks(listed, without(c.servers, listed...))
	}
	w.checkHealth()
	for _, s := range c.servers {
		s.ownList = nil
	}
}

// startWaiting starts a new server whose list has the given servers and itself.
func (w *world) startWaiting(others []*server) *server {
	s := w.list(w.cluster, nil)
	s.way, s.arriving, s.ownList = fromList, true, listOf(append(slices.Clone(others), s))
	w.logf("  server %v waits with the list %v", s, s.ownList)
	w.start(s)
	return s
}

// requireNoBootstrap restarts the servers with NoBootstrap. Before that, they must admit no server that they do not list.
func (w *world) requireNoBootstrap() {
	c := w.cluster
	w.must("member", "wait", c.file)
	listed := startingAs(fromList, c.servers)
	c.noBootstrap = true
	if !w.faultless && len(listed) > 0 && c.spareID <= c.lastID && c.witnessID <= c.lastID { // The next id may be reserved for a role.
		s := w.startWaiting(nil)
		w.allow(5 * time.Second)
		w.refused(w.member("add", s)...)
		w.requireEmpty("the members may bootstrap without it", s)
		w.retire(s)
	}
	w.restartEach(listed, func(*server) {})
}

// addTogether runs one command for each server, all at once. A command that fails is repeated.
func (w *world) addTogether(servers []*server) {
	w.allow(5 * time.Second)
	var commands []*virtual.Process
	for _, s := range servers {
		commands = append(commands, w.begin(w.member("add", s)...))
	}
	for i, p := range commands {
		if err := w.await(p); err != nil {
			w.logf("    %v", err)
			w.must(w.member("add", servers[i])...)
		}
	}
}

// replaceByInvitation starts a server whose disk is lost with a list of only itself, and runs `member replace`.
func (w *world) replaceByInvitation(s *server) {
	s.arriving, s.replaceDisk, s.ownList = true, false, listOf([]*server{s})
	w.start(s)
	w.allow(5 * time.Second)
	w.refused(w.member("add", s)...)
	w.requireEmpty("its id has another store", s)
	w.perform(w.member("replace", s)...)
	w.awaitMembership(s)
	s.ownList = nil
}
