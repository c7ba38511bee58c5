//go:build linux

package world

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/pebblelog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
)

// This file starts servers while a part of their data directory is missing, as if its disk were not mounted.

// unmountPart hides a part of a stopped server's directory. mount destroys what has taken its place, and brings it back.
func (w *world) unmountPart(s *server, part string) (mount func()) {
	w.logf("  server %v lacks %s", s, part)
	path, away := filepath.Join(s.dir(), part), filepath.Join(s.machine.Dir, w.newName("part"))
	w.own(os.Rename(path, away))
	if info, err := os.Stat(away); err == nil && info.IsDir() && w.oneIn(2) {
		w.own(os.Mkdir(path, 0o700)) // the mount point
	}
	return func() { w.own(errors.Join(os.RemoveAll(path), os.Rename(away, path))) }
}

// missPart restarts a server without any one part but its log. The server must recover, and again if the part returns.
func (w *world) missPart() {
	w.checkHealthAfter(func() {
		s := pick(w, w.cluster.servers...)
		w.stop(s)
		entries, err := os.ReadDir(s.dir())
		w.own(err)
		var parts []string
		for _, entry := range entries {
			if name := entry.Name(); name != "log" && (entry.IsDir() || w.oneIn(3)) {
				parts = append(parts, name)
			}
		}
		mount := w.unmountPart(s, pick(w, parts...))
		w.start(s)
		w.allow(30 * time.Second)
		if w.oneIn(2) {
			w.stop(s)
			mount()
			w.start(s)
		}
	})
}

// missLogs starts some or all servers several times without their logs. They must begin no cluster, and keep their files.
func (w *world) missLogs() {
	w.checkHealth()
	defer w.disturbArchive()()
	c, began := w.cluster, w.Elapsed()
	missing := shuffled(w, c.servers)
	if c.way != asPod && w.oneIn(3) { // A pod that finds a leader replaces its store.
		missing = missing[:1+w.random.IntN(len(missing))]
	}
	w.stopClients()
	pick(w, w.stop, w.cutPower)(missing...)
	var mounts []func()
	for _, s := range missing {
		s.replaceDisk = false
		mounts = append(mounts, w.unmountPart(s, "log"))
	}
	noBootstrap := c.noBootstrap
	for range 2 {
		c.noBootstrap = w.oneIn(2)
		w.startWithoutLogs(missing, func(string) bool { return true })
	}
	if listed := startingAs(fromList, missing); w.oneIn(2) {
		for _, s := range listed {
			w.formatStrayLog(s)
		}
		c.noBootstrap = true
		// On a log, the server opens its database and its records, which renames some files. It also creates the working
		// space of its tables anew, as at every start.
		w.startWithoutLogs(listed, func(path string) bool {
			isDatabase := strings.Contains(path, "marker.format-version") && !strings.Contains(path, "/oarlock-rows/")
			return strings.HasSuffix(path, ".snapshot") || isDatabase
		})
	}
	c.noBootstrap = noBootstrap
	for _, mount := range mounts {
		mount()
	}
	w.start(missing...)
	w.startClients()
	w.excused = append(w.excused, period{began - 31*time.Second, w.Elapsed() + 10*time.Second + w.slack()})
	w.checkHealth()
}

// formatStrayLog leaves the empty log of a start at which all parts of the directory were missing.
func (w *world) formatStrayLog(s *server) {
	w.logf("  server %v has an empty log", s)
	dir, identity := filepath.Join(s.dir(), "log"), persistentlog.Identity{Cluster: s.cluster.id, Server: s.id}
	if w.pebbleLog {
		w.own(pebblelog.Format(dir, identity, pebblelog.Options{}))
	} else {
		w.own(seglog.Format(dir, identity, seglog.Options{}))
	}
}

// startWithoutLogs runs servers for a while, and requires that none of the watched files appears or disappears.
func (w *world) startWithoutLogs(servers []*server, watched func(path string) bool) {
	list := func() (paths []string) {
		for _, s := range servers {
			w.own(filepath.WalkDir(s.dir(), func(path string, entry fs.DirEntry, err error) error {
				if err == nil && !entry.IsDir() && watched(path) && !strings.Contains(path, "/log/pebble/") {
					paths = append(paths, path)
				}
				return err
			}))
		}
		return paths
	}
	before := list()
	for _, s := range servers {
		s.mayEnd = true
	}
	w.start(servers...)
	w.allow(15 * time.Second)
	w.kill(servers...)
	if after := list(); !slices.Equal(before, after) {
		w.fail(rulePolicy, "a start without the log changes the directory",
			fmt.Sprintf("deleted: %v\ncreated: %v", without(before, after...), without(after, before...)))
	}
}
