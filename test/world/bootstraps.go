//go:build linux

package world

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"time"
)

// This file runs `oarlock bootstrap`. Servers with host names need it, and the others have loopback addresses.

func (c *cluster) needsBootstrap() bool {
	return c.way == fromList && c.hostNames && c.placedBackup == ""
}

// beginsUnasked reports whether listed servers would begin a cluster by themselves if all lacked their disks.
func (c *cluster) beginsUnasked() bool { return !c.noBootstrap && !c.hostNames }

func bootstrapArgs(s *server, timeout time.Duration) []string {
	return []string{"bootstrap", "-c", s.address(), "--timeout", timeout.String()}
}

// beginBootstrap starts the command, if the cluster needs it. Faults may hit it until finish is called, which repeats it.
func (w *world) beginBootstrap() (finish func(lostDisk bool)) {
	c := w.cluster
	if !c.needsBootstrap() {
		return func(bool) {}
	}
	if w.oneIn(2) {
		w.allow(10 * time.Second)
		w.requireEmpty("nobody has asked for a cluster", c.servers...)
	}
	p := w.begin(bootstrapArgs(pick(w, c.servers...), w.taskMax())...)
	if w.mishap(3) {
		time.Sleep(w.upTo(time.Second + 5*w.exchangeTime()))
		p.Signal(pick[os.Signal](w, os.Interrupt, syscall.SIGKILL))
	}
	return func(lostDisk bool) {
		err := w.await(p)
		if w.faultless {
			w.require(err, ruleProgress, "oarlock bootstrap")
			return
		}
		if err == nil && !lostDisk { // A lost disk may have had the only store of a restored cluster.
			return
		}
		err = w.eventually(func() error {
			output, err := w.try(bootstrapArgs(pick(w, c.servers...), w.taskMax())...)
			if err == nil || strings.Contains(output, "the cluster already exists") {
				return nil
			}
			return errors.New(output)
		})
		if !lostDisk { // Otherwise the caller decides whether the cluster may be stuck.
			w.require(err, ruleProgress, "oarlock bootstrap")
		}
	}
}
