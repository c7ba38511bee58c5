//go:build linux

package world

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/oarlock/oarlock/client"
)

// restoreVolumes puts all servers back to images of their disks. One image is newer than the others, and its server starts
// last. That server must not answer from the abandoned history, and the manual's way out must work.
func (w *world) restoreVolumes() {
	w.checkHealthAfter(func() {})
	c := w.cluster
	late := pick(w, c.servers...)
	early := without(c.servers, late)
	if len(w.voters()) < 3 {
		return
	}
	w.stopClients()
	imaged := w.readCluster(c)
	imagedAt := w.Elapsed()
	w.logf("  taking images of %v, and later of %v", early, late)
	images := map[*server]string{}
	for _, s := range early {
		images[s] = w.takeImage(s)
	}
	w.writeInNewTerms(c.servers)
	w.must("member", "wait", c.file)
	images[late] = w.takeImage(late)
	w.cutPower(c.servers...)
	for _, s := range c.servers {
		w.own(errors.Join(os.RemoveAll(s.disk()), os.Rename(images[s], s.disk())))
	}
	for i, l := range w.ledgers {
		l.eras = append(l.eras, l.current().rewind(imaged[i], imagedAt, w.Elapsed()))
	}
	w.start(early...)
	w.writeInNewTerms(early)
	late.mayEnd = true
	w.start(late)
	w.readFromAnyServer()
	if strings.Contains(late.process.Output(), "log contradicts the leader's") {
		w.logf("  server %v has found the contradiction", late)
		w.kill(late)
		w.refused("repair", c.file, late.String())
		w.replaceDisk(late)
	}
	late.mayEnd = false
	w.must("member", "wait", c.file)
	w.must("verify", c.file)
	w.service.connect()
	w.service.resume()
	w.beginAnew() // The archive may have the abandoned history.
}

// takeImage copies a server's disk at one moment, like a snapshot of its volume.
func (w *world) takeImage(s *server) (image string) {
	// A server refuses to begin a cluster if it finds its store in a neighbouring directory.
	image = filepath.Join(s.machine.Dir, w.newName("image"), "disk")
	w.own(filepath.WalkDir(s.disk(), func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		to := image + strings.TrimPrefix(path, s.disk())
		if entry.IsDir() {
			return os.MkdirAll(to, 0o700)
		}
		content, err := os.ReadFile(path)
		return errors.Join(err, os.WriteFile(to, content, 0o600))
	}))
	return image
}

// writeInNewTerms writes to all groups, and sometimes restarts the running servers in between.
func (w *world) writeInNewTerms(running []*server) {
	for round := range pick(w, 1, 1, 2, 2, 3) {
		if round > 0 {
			w.cutPower(running...)
			w.start(running...)
		}
		k := w.mustConnect(w.cluster, serviceName)
		for range pick(w, 1, 3, 20) {
			w.requireServed(k, "a new client")
		}
		k.close()
	}
}

// readFromAnyServer checks the linearizable reads of many clients, which choose their servers at random.
func (w *world) readFromAnyServer() {
	for attempt := range 4 * len(w.cluster.servers) {
		k := w.mustConnect(w.cluster, serviceName, func(o *client.Options) { o.ReadFrom = client.ReadAny })
		began := w.Elapsed()
		values, _ := k.read(w.callMax()) // A read may fail. Its value is then unknown.
		w.observe(values, began, w.Elapsed(), "a read after volumes were restored")
		k.close()
		time.Sleep(time.Duration(attempt) * 100 * time.Millisecond)
	}
	w.allow(10 * time.Second)
}
