package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/statetext"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestTailPrintsEachCommandOnceAcrossAFailover(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, func(c *config.Config) { c.Snapshots.KeepBytes = 1 })
	cl := c.connect()
	var want []string
	put := func(value string) uint64 {
		command := kv.Put([]byte("key"), []byte(value))
		_, index, err := cl.ProposeIndexed(t.Context(), command)
		require.NoError(t, err)
		want = append(want, fmt.Sprint(index, command))
		return index
	}
	printed := func(from string) (items []string) {
		for text := range strings.Lines(oarlock(t, "log", "tail", c.path, "--from", from, "--no-follow", "--json").succeeds(t)) {
			var line feedLine
			require.NoError(t, json.Unmarshal([]byte(text), &line))
			items = append(items, fmt.Sprint(line.Index, *line.Command))
		}
		return items
	}
	put("before")
	cmd := exec.Command(binary, "log", "tail", c.path)
	tail := runInBackground(t, cmd, cmd.Start)
	tail.awaitLog("waiting for commands")
	second := put("\x1b[2Jone")
	require.Equal(t, want, printed("first"))
	require.Equal(t, want[1:], printed(fmt.Sprint(second)))
	c.nodes[1].kill() // the command reads from the server with the lowest id
	put("two")
	tail.awaitLog("two")
	require.Equal(t, 0, tail.terminate())
	require.Regexp(t, `^waiting.*\n\d+ +\d+ +command +\d+ .*\\x1b\[2Jone.*\n\d+ .*two.*\n$`, tail.log.String())

	c.start(1)
	for range 3 {
		c.awaitCaughtUp(1, c.leader())
		oarlock(t, "snapshot", c.path).succeeds(t)
		put(strings.Repeat("x", 100))
	}
	eventually(t, "the first entries are gone", func() error {
		if len(printed("first")) == len(want) {
			return fmt.Errorf("all %d commands are printed", len(want))
		}
		return nil
	})
	oarlock(t, "log", "tail", c.path, "--from=1").fails(t, exitFailed, "entry 1 is no longer available", "--from first")
	oarlock(t, "log", "tail", c.path, "--from=1000000", "--no-follow").fails(t, exitFailed, "has not reached the index")
	oarlock(t, "log", "tail", c.path, "--from=soon").fails(t, exitUsage, "is not an index")
	oarlock(t, "log", "tail", c.path, "--no-follow").fails(t, exitUsage, "would print nothing")
	c.stop()
	oarlock(t, "log", "tail", c.path, "--timeout=100ms").fails(t, exitNoResult)
}

func TestTailAndWatchReportAnOutageAndContinue(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.kvIn("", "put", "k", "before").succeeds(t)
	tailCmd, watchCmd := exec.Command(binary, "log", "tail", c.path, "--from", "first"), exec.Command(binary, "kv", "-c", c.path, "watch", "k")
	tail, watch := runInBackground(t, tailCmd, tailCmd.Start), runInBackground(t, watchCmd, watchCmd.Start)
	defer tail.kill()
	defer watch.kill()
	await := func(ofTail, ofWatch string) {
		tail.awaitLog(ofTail)
		watch.awaitLog(ofWatch)
	}
	await("before", "before")
	c.nodes[1].kill()
	await("no server can serve the feed", "no server answers")
	c.start(1)
	c.kvIn("", "put", "k", "afterwards").succeeds(t)
	await("afterwards", "afterwards")
	await("the feed continues", "a server answers again")
}

func TestTailShowsWhichCommandsWereRefused(t *testing.T) {
	for asJSON, want := range map[bool]string{
		false: `^0 +0 +command .*\n0 +0 +refused .*\n0 +0 +undone .*\n$`,
		true:  `"command":"eA=="}\n.*"refused":true}\n.*"refused":true,"undone":true}\n$`,
	} {
		var out strings.Builder
		tail := tailer{asJSON: asJSON, out: bufio.NewWriter(&out), calls: statetext.NewCalls(nil)}
		for _, item := range []feed.Item{{}, {Refused: true}, {Refused: true, Undone: true}} {
			item.Kind, item.Command = feed.KindCommand, []byte("x")
			require.NoError(t, tail.print(&item))
		}
		require.NoError(t, tail.out.Flush())
		require.Regexp(t, want, out.String())
	}
}
