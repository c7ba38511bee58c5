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
	"sync"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// soakDisks are the disk faults. Each moves servers to small disks and keeps those disks full for a while.
var soakDisks = []soakKind{
	{name: "a full disk", durationMax: 3 * time.Second, whyUnavailable: whyNoSmallDisks, inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		s.addNote("server %d", id)
		return s.fillDisks(id)
	}},
	{
		name: "all disks are full", durationMax: 3 * time.Second, heavy: true, whyUnavailable: whyNoSmallDisks,
		inject: func(s *soak, _ soakFault) func() {
			return s.fillDisks(s.members...)
		},
	},
}

// whyNoSmallDisks returns why this system cannot give a process a private file system, or "" if it can.
func whyNoSmallDisks(s *soak) string {
	for _, tool := range []string{"unshare", "nsenter"} {
		if _, err := exec.LookPath(tool); err != nil {
			return err.Error()
		}
	}
	d, err := newSmallDisk(s.t.TempDir())
	if err != nil {
		return err.Error()
	}
	if err := d.remove(); err != nil {
		return err.Error()
	}
	return ""
}

// smallDiskMiB is large enough for a soak server's log, snapshots and disk reserve.
const smallDiskMiB = 192

// smallDisk is a tmpfs that is mounted over a directory. Only processes that are started in its namespace see it.
type smallDisk struct {
	dir    string
	holder *exec.Cmd // keeps the namespace alive until its standard input is closed
	input  io.Closer
}

// newSmallDisk copies a directory onto a new disk.
func newSmallDisk(dir string) (*smallDisk, error) {
	script := fmt.Sprintf(`new=$(mktemp -d) && mount -t tmpfs -o size=%dm,mode=700 tmpfs "$new" &&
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

// fillDisks moves the servers to small disks and keeps the disks full until heal is called. The servers move back after
// writes have resumed.
func (s *soak) fillDisks(ids ...raft.ServerID) (heal func()) {
	s.t.Helper()
	disks := make(map[raft.ServerID]*smallDisk)
	for _, id := range ids {
		code := s.nodes[id].terminate()
		require.Zero(s.t, code, "%s", s.nodes[id].log)
		d, err := newSmallDisk(s.dataDir(id))
		require.NoError(s.t, err)
		disks[id] = d
		s.startWith(id, d.command(binary, "node", s.path, formatID(id)))
		s.awaitMember(id)
	}
	s.load.refusalsExpected.Store(true)
	for _, id := range ids {
		require.NoError(s.t, disks[id].fill())
	}
	stop := s.keepDisksFull(func() error {
		var err error
		for _, id := range ids {
			err = errors.Join(err, disks[id].fill())
		}
		return err
	})
	s.supervisor = func() {
		for _, id := range ids {
			select {
			case <-s.nodes[id].exited:
				s.addNote("server %d had ended with status %d", id, s.nodes[id].cmd.ProcessState.ExitCode())
				s.t.Errorf("a full disk ended server %d, whose log is:\n%s", id, s.nodes[id].log)
				s.startWith(id, disks[id].command(binary, "node", s.path, formatID(id)))
			default:
			}
		}
	}
	s.afterHealing = func() {
		s.supervisor = nil
		for _, id := range ids {
			code := s.nodes[id].terminate()
			require.Zero(s.t, code, "%s", s.nodes[id].log)
			d := disks[id]
			// Removing the data directory also unmounts the small disk, so copy the data out first.
			back := `mkdir -m 700 "$1.back" && cp -a "$0/." "$1.back" && rm -rf "$1" && mv "$1.back" "$1"`
			out, err := exec.Command("sh", "-c", back, d.path(""), s.dataDir(id)).CombinedOutput()
			require.NoError(s.t, err, "%s", out)
			require.NoError(s.t, d.remove())
			s.start(id)
			s.awaitMember(id)
		}
		s.load.refusalsExpected.Store(false)
	}
	return func() {
		stop()
		for _, id := range ids {
			require.NoError(s.t, os.Remove(disks[id].path("filler")))
		}
		s.supervisor()
	}
}

// keepDisksFull writes large values, to use up the space that the logs have preallocated, and refills the disks
// whenever space is freed. The writes are allowed to fail.
func (s *soak) keepDisksFull(fill func() error) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	cl := s.newClient()
	var all sync.WaitGroup
	all.Go(func() {
		value := make([]byte, 128<<10)
		for ctx.Err() == nil {
			if _, err := cl.Propose(ctx, kv.Put([]byte("glut"), value)); err != nil {
				sleep(ctx, 10*time.Millisecond)
			}
		}
	})
	var failed error
	all.Go(func() {
		for failed == nil && sleep(ctx, 20*time.Millisecond) {
			failed = fill()
		}
	})
	return func() {
		cancel()
		all.Wait()
		s.closeClient(cl)
		require.NoError(s.t, failed)
	}
}
