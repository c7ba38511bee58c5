package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// smallDiskMiB is large enough for a soak server's log, snapshots and disk reserve.
const smallDiskMiB = 48

// smallDisk is a tmpfs that is mounted over a directory. Only processes that are started in its namespace see it.
type smallDisk struct {
	dir    string
	holder *exec.Cmd // keeps the namespace alive until its standard input is closed
	input  io.Closer
}

// newSmallDisk copies a directory onto a new disk.
func newSmallDisk(dir string) (*smallDisk, error) {
	script := fmt.Sprintf(`new=$0.disk && mkdir "$new" && mount -t tmpfs -o size=%dm,mode=700 tmpfs "$new" &&
		cp -a "$0/." "$new" && mount --bind "$new" "$0" && echo ready && exec cat`, smallDiskMiB)
	d := &smallDisk{dir: dir, holder: exec.Command("unshare", "-Urm", "sh", "-c", script, dir)}
	var err error
	if d.input, err = d.holder.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := d.holder.StdoutPipe()
	if err != nil {
		return nil, err
	}
	d.holder.Stderr = d.holder.Stdout // if the script fails, its first line is then the reason
	if err := d.holder.Start(); err != nil {
		return nil, err
	}
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		return nil, errors.Join(fmt.Errorf("no file system for a process alone: %s", line), err, d.remove())
	}
	return d, nil
}

// path returns the path by which processes outside the namespace reach a file on the disk.
func (d *smallDisk) path(name string) string {
	return filepath.Join(fmt.Sprintf("/proc/%d/root", d.holder.Process.Pid), d.dir, name)
}

// command returns a command that runs inside the disk's namespace.
func (d *smallDisk) command(name string, args ...string) *exec.Cmd {
	holder := fmt.Sprint(d.holder.Process.Pid)
	in := []string{"--target", holder, "--user", "--mount", "--preserve-credentials", "--", name}
	return exec.Command("nsenter", append(in, args...)...)
}

// fill uses up all free space on the disk, including space that was freed since the last call.
func (d *smallDisk) fill() error {
	f, err := os.OpenFile(d.path("filler"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	b := make([]byte, 1<<20)
	for n := 0; err == nil; n++ {
		if n > smallDiskMiB { // never fill the machine's real disk by mistake
			err = fmt.Errorf("%s has room for more than %d MiB", d.dir, smallDiskMiB)
			break
		}
		_, err = f.Write(b)
	}
	if errors.Is(err, syscall.ENOSPC) {
		err = nil
	}
	return errors.Join(err, f.Close())
}

// remove discards the disk and all its files.
func (d *smallDisk) remove() error { return errors.Join(d.input.Close(), d.holder.Wait()) }

// mountSmallDisks moves the data directories of stopped servers to small disks, if this system allows it.
func (s *soak) mountSmallDisks(ids ...raft.ServerID) {
	probe := exec.Command("unshare", "-Urm", "sh", "-c", `command -v nsenter && mount -t tmpfs tmpfs "$0"`, s.t.TempDir())
	if err := probe.Run(); err != nil {
		s.t.Logf("skipped: full disks, which need nsenter and a private mount: %v", err)
		return
	}
	s.disks = make(map[raft.ServerID]*smallDisk)
	for _, id := range ids {
		d, err := newSmallDisk(s.dataDir(id))
		require.NoError(s.t, err)
		s.t.Cleanup(func() { require.NoError(s.t, d.remove()) })
		s.disks[id] = d
	}
}

// fillDisks keeps the servers' disks full until heal is called, and returns when each server has reported that. It also
// writes large values, to use up the space that the logs have preallocated.
func (s *soak) fillDisks(ids ...raft.ServerID) (heal func()) {
	s.load.refusalsExpected.Store(true)
	ctx, cancel := context.WithCancel(s.t.Context())
	cl := s.connect()
	var all sync.WaitGroup
	s.t.Cleanup(all.Wait)
	all.Go(func() {
		for clock.Sleep(ctx, 10*time.Millisecond) {
			_, _ = cl.Propose(ctx, kv.Put([]byte("glut"), make([]byte, 128<<10))) // Full disks refuse it.
		}
	})
	for _, id := range ids {
		all.Go(func() {
			for clock.Sleep(ctx, 20*time.Millisecond) {
				if err := s.disks[id].fill(); err != nil {
					s.t.Error(err)
					return
				}
			}
		})
	}
	for _, id := range ids {
		testcluster.Wait(s.t, fmt.Sprintf("server %d reports its full disk", id), func() bool {
			notes, _ := s.statusNotes()
			return strings.Contains(notes[formatID(id)], "disk full")
		})
	}
	return func() {
		cancel()
		all.Wait()
		for _, id := range ids {
			require.NoError(s.t, os.Remove(s.disks[id].path("filler")))
		}
	}
}
