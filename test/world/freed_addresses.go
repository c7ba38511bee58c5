//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock"
)

// reuseAddress removes a server, and starts a second cluster with the same id on its machine. Members, clients and archivers
// still know that address, and try it when their leader fails. No call may reach the second cluster.
func (w *world) reuseAddress() {
	w.growTo(4)
	w.checkHealth()
	w.allow(learningTime)
	gone := pick(w, w.cluster.servers...)
	w.remove(gone)
	other := w.startNamesake(gone)
	defer w.retire(other.servers...)
	defer w.disturbArchive()()
	for range 2 {
		stopped := w.leader() // A client keeps to its cluster only while a majority answers.
		w.kill(stopped)
		w.service.stir()
		w.allow(5 * time.Second)
		w.start(stopped)
		w.must("member", "wait", w.cluster.file)
		w.requireUntouched(other)
	}
}

// startNamesake starts an empty cluster of one server, which has the cluster id, the server id and the address of gone.
func (w *world) startNamesake(gone *server) *cluster {
	c := w.emptyCluster()
	c.id, c.temporary, c.founders, c.lastID = gone.cluster.id, true, []oarlock.ServerID{gone.id}, gone.id-1
	w.list(c, gone.machine)
	w.must("init", c.file)
	w.start(c.servers...)
	w.must("member", "wait", c.file)
	return c
}

// requireUntouched requires that nobody has written to group 1 of a cluster. The ledgers notice a read that it has answered.
func (w *world) requireUntouched(c *cluster) {
	var value string
	w.require(w.eventually(func() error {
		return w.asClient(w.callMax(), func(ctx context.Context) (err error) {
			k := w.newClient(c, serviceName)
			value, err = w.service.read(ctx, k)
			return errors.Join(err, k.Close())
		})
	}), ruleProgress, "a second cluster of the same name cannot be read")
	if value != "" {
		w.fail(ruleLedger, "a write has reached a second cluster of the same name", fmt.Sprintf("%q", value))
	}
}
