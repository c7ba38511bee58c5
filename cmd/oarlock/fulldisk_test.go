package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// startOnSmallDisk formats and starts a server on a private 20 MiB file system, of which a ballast file takes 5 MiB.
// Creating the returned file deletes the ballast.
func (c *testCluster) startOnSmallDisk(id raft.ServerID) (free string) {
	t, dir := c.t, c.dataDir(id)
	script := inNamespace(t, `mkdir -p "$0" "$0.disk" && mount -t tmpfs -o size=20m tmpfs "$0.disk" && mkdir "$0.disk/store" &&
		mount --bind "$0.disk/store" "$0" && head -c 5242880 /dev/zero >"$0.disk/ballast" || exit 9
		(until [ -e "$0.free" ] || ! kill -0 $$; do sleep 0.1; done; rm "$0.disk/ballast") >/dev/null 2>&1 &
		exec "$1" node --init "$2" "$3"`)
	c.startWith(id, exec.Command(script[0], append(script[1:], dir, binary, c.path, strconv.FormatUint(uint64(id), 10))...))
	return dir + ".free"
}

// Servers with equal disks become full together. They must keep running, answer reads, report how much space to free,
// and accept commands again once there is space.
func TestClusterWithFullDisksIsReadOnlyUntilSpaceIsFreed(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3, func(conf *config.Config) { conf.Snapshots.LogBytes, conf.Snapshots.KeepBytes = 1<<20, 1<<20 })
	var free []string
	for _, m := range c.conf.Members {
		free = append(free, c.startOnSmallDisk(m.ID))
	}
	c.leader()
	cl, p := c.connect(), ackedWrites{}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	var refused error
	// An aborted snapshot frees its space, so writes may succeed again after the first refusal. Keep writing until a
	// server reports a full disk.
	for i, full := 0, false; !full; i++ {
		key, value := fmt.Sprintf("filling/%d", i), strings.Repeat("x", 50<<10)
		if _, refused = cl.Propose(ctx, kv.Put([]byte(key), []byte(value))); refused == nil {
			p[key] = value
			continue
		}
		require.ErrorIs(t, refused, client.ErrDiskFull)
		require.NotErrorIs(t, refused, client.ErrUnknown)
		notes, _ := c.statusNotes()
		for _, note := range notes {
			full = full || strings.Contains(note, "disk full: free ") && strings.Contains(note, " on the file system of ")
		}
	}
	c.requireKept(cl, p)

	for _, path := range free {
		require.NoError(t, os.WriteFile(path, nil, 0o600))
	}
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		if _, refused = cl.Propose(ctx, kv.Put([]byte("after"), []byte("room"))); refused == nil {
			break
		}
		require.ErrorIs(t, refused, client.ErrDiskFull)
		require.Less(t, time.Since(began), testTimeout)
	}
	p["after"] = "room"
	c.requireKept(cl, p)
}

// A server with a full disk keeps running while the others accept writes, and it catches up once space is freed.
func TestOneFullDiskStopsNoServerAndLosesNoWrite(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3, func(conf *config.Config) { conf.Snapshots.LogBytes, conf.Snapshots.KeepBytes = 1<<20, 1<<20 })
	oarlock(t, "init", c.path, "--member", "2").succeeds(t)
	oarlock(t, "init", c.path, "--member", "3").succeeds(t)
	free := c.startOnSmallDisk(1)
	c.start(2)
	c.start(3)
	c.leader()
	cl, p := c.connect(), ackedWrites{}
	for i, began := 0, time.Now(); ; i++ {
		c.write(cl, p, fmt.Sprintf("filling/%d", i), 5, 20<<10)
		if notes, _ := c.statusNotes(); strings.Contains(notes["1"], "disk full: free ") {
			break
		}
		require.Less(t, time.Since(began), testTimeout, "the disk does not become full")
	}
	c.write(cl, p, "full", 20, 20<<10)
	c.requireKept(cl, p)
	require.NoError(t, os.WriteFile(free, nil, 0o600))
	c.awaitCaughtUp(1, c.leader())
	c.requireKept(cl, p)
}
