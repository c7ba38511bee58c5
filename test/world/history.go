//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// This file has the rule "one history": no two servers of a cluster acknowledge writes in different histories, unless all
// disks with the first history were lost.

// ask returns the status of one server, and that of its replica of group 1.
func (w *world) ask(s *server) (status client.Status, g client.GroupStatus, err error) {
	err = w.asClient(w.callMax(), func(ctx context.Context) error {
		c := w.newClient(s.cluster, serviceName, only(s), func(o *client.Options) { o.Group = raft.DefaultGroup })
		status, err = c.ServerStatus(ctx, s.address())
		return errors.Join(err, c.Close())
	})
	if err == nil && len(status.Groups) > 0 {
		g = status.Groups[0]
	}
	return status, g, err
}

// acknowledges reports whether s itself acknowledges a write, which changes no value that the ledger tracks.
func (w *world) acknowledges(s *server) bool {
	return w.asClient(w.callMax(), func(ctx context.Context) error {
		c := w.newClient(s.cluster, serviceName, only(s), func(o *client.Options) {
			dial := o.Dial
			if dial == nil {
				dial = func(ctx context.Context, address string) (net.Conn, error) {
					return new(net.Dialer).DialContext(ctx, "tcp", address)
				}
			}
			o.Sessionless, o.Dial = true, func(ctx context.Context, _ string) (net.Conn, error) { return dial(ctx, s.address()) }
		})
		_, err := w.service.store(ctx, c, ballastSlots-1, nil)
		return errors.Join(err, c.Close())
	}) == nil
}

// checkOneHistory notes the history on each running server's disk, and tries a write on every leader of a new history.
func (w *world) checkOneHistory() {
	c := w.cluster
	var leaders []*server
	for _, s := range c.servers {
		if s.process == nil {
			continue
		}
		if _, g, err := w.ask(s); err == nil && g.History != "" {
			s.history = g.History
			if g.Role == "leader" {
				leaders = append(leaders, s)
			}
		}
	}
	for _, s := range leaders {
		if s.history == c.history || !w.acknowledges(s) {
			continue
		}
		holders := slices.DeleteFunc(slices.Clone(c.servers), func(other *server) bool { return other.history != c.history })
		if c.history != "" && len(holders) > 0 {
			w.fail(ruleHistory, "a write is acknowledged in a second history",
				fmt.Sprintf("server %v leads history %s, but the servers %v have %s", s, s.history, holders, c.history))
		}
		w.logf("  the cluster has history %s", s.history)
		c.history = s.history
	}
}

// wipe destroys the disk of a stopped server.
func (w *world) wipe(s *server) {
	w.own(errors.Join(os.RemoveAll(s.disk()), os.RemoveAll(s.databaseDir())))
	s.history = ""
}

// unmount gives a stopped server an empty disk. mount destroys that one, and brings the old disk back.
func (w *world) unmount(s *server) (mount func()) {
	// A server refuses to begin a cluster if it finds its store in a neighbouring directory.
	away, history := filepath.Join(s.machine.Dir, w.newName("away"), "disk"), s.history
	w.own(os.Mkdir(filepath.Dir(away), 0o700))
	w.own(os.Rename(s.disk(), away))
	s.history = ""
	return func() {
		w.wipe(s)
		w.own(os.Rename(away, s.disk()))
		s.history = history
	}
}
