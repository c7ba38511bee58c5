//go:build unix

package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// streamed is a running command whose output a test reads line by line.
type streamed struct {
	*testNode
	output *bufio.Reader
	pipe   io.Closer
}

func startStreamed(t *testing.T, args ...string) *streamed {
	read, write, err := os.Pipe()
	require.NoError(t, err)
	defer write.Close()
	t.Cleanup(func() { _ = read.Close() })
	cmd := exec.Command(binary, args...)
	require.NoError(t, read.SetReadDeadline(time.Now().Add(2*commandTimeout)))
	n := runInBackground(t, cmd, func() error { cmd.Stdout = write; return cmd.Start() })
	t.Cleanup(n.kill)
	return &streamed{n, bufio.NewReader(read), read}
}

func (s *streamed) line() string {
	line, err := s.output.ReadString('\n')
	require.NoError(s.t, err)
	return strings.TrimSuffix(line, "\n")
}

// rest returns when all processes that share the output have ended.
func (s *streamed) rest() string {
	rest, err := io.ReadAll(s.output)
	require.NoError(s.t, err)
	return string(rest)
}

// stubborn is a command with a child process. It reports SIGTERM, which ends neither of them.
const stubborn = `(trap '' TERM; exec sleep 300) & trap 'echo terminated' TERM; echo started; while :; do wait; done`

// holdLock returns when a script that prints "started" runs under the lock x.
func holdLock(t *testing.T, c *testCluster, ttl, script string) *streamed {
	s := startStreamed(t, "lock", "-c", c.path, "--ttl", ttl, "x", "--", "sh", "-c", script)
	require.Equal(t, "started", s.line())
	return s
}

func TestWatchPrintsEachValueThroughALeaderFailure(t *testing.T) {
	t.Parallel()
	c := startedCluster(t, 3)
	watch := startStreamed(t, "kv", "watch", "-c", c.path, "k", "--json", "--count", "3")
	require.Contains(t, watch.line(), `{"key":"k","exists":false,"index":`)
	oarlock(t, "kv", "-c", c.path, "put", "k", "").succeeds(t)
	require.Contains(t, watch.line(), `{"key":"k","value":"","exists":true,"index":`)
	plain := startStreamed(t, "kv", "watch", "-c", c.path, "k", "--any")
	require.Empty(t, plain.line())
	c.nodes[c.leader()].kill()
	oarlock(t, "kv", "-c", c.path, "put", "k", "two").succeeds(t)
	require.Contains(t, watch.line(), `"value":"two"`)
	require.Equal(t, "two", plain.line())
	oarlock(t, "kv", "-c", c.path, "delete", "k").succeeds(t)
	require.Contains(t, watch.line(), `{"key":"k","exists":false`)
	require.Zero(t, watch.awaitExit())
	plain.awaitLog(`there is no key "k"`)
	require.Zero(t, plain.terminate())
}

func TestWatchAndTailEndWithTheirReaderAndReportMissingChanges(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	oarlock(t, "kv", "-c", c.path, "put", "k", "v").succeeds(t)
	for _, args := range [][]string{{"kv", "watch", "-c", c.path, "k"}, {"log", "tail", c.path, "--from", "first"}} {
		s := startStreamed(t, args...)
		s.line()
		require.NoError(t, s.pipe.Close())
		require.Zero(t, s.awaitExit())
	}
	readOnly, err := os.Open(os.DevNull)
	require.NoError(t, err)
	defer readOnly.Close()
	tail := exec.Command(binary, "log", "tail", c.path, "--from", "first", "--no-follow")
	tail.Stdout = readOnly
	require.Error(t, tail.Run())
	require.Equal(t, exitFailed, tail.ProcessState.ExitCode(), "the servers have answered")
	counting := startStreamed(t, "kv", "watch", "-c", c.path, "k", "--count", "1")
	counting.line()
	require.Equal(t, exitNoResult, counting.terminate())
	counting.awaitLog("stopped after 0 of 1 changes")
	oarlock(t, "kv", "watch", "-c", c.path, strings.Repeat("k", 5000)).fails(t, exitUsage, "this key can never exist")
}

func TestLockThatWasNeverRequestedIsNotReleased(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.stop()
	result := oarlock(t, "lock", "-c", c.path, "--any-application", "--timeout", "100ms", "x", "--", "true")
	result.fails(t, exitNoResult, "not sent")
	require.NotContains(t, result.stderr, "cannot release")
}

func TestLockHoldersTakeTurnsWithRisingTokens(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	file := filepath.Join(t.TempDir(), "turns")
	var all sync.WaitGroup
	results := make([]commandResult, 4)
	for i := range results {
		all.Go(func() {
			results[i] = oarlock(t, "lock", "-c", c.path, "x", "--", "sh", "-c", `echo $OARLOCK_TOKEN >>$0; sleep 0.1; echo end >>$0; exit $((-$1))`, file, fmt.Sprint(-i))
		})
	}
	all.Wait()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	words, last := strings.Fields(string(text)), 0
	require.Len(t, words, 2*len(results))
	for i, result := range results {
		require.Equal(t, commandResult{code: i}, result)
		token, err := strconv.Atoi(words[2*i])
		require.NoError(t, err, words)
		require.Greater(t, token, last)
		last = token
	}
	oarlock(t, "kv", "-c", c.path, "get", "locks/x").fails(t, exitFailed, "there is no key")
}

func TestLockForwardsSignalsAndEndsWithItsKey(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	lock := func(args ...string) commandResult {
		return oarlock(t, append([]string{"lock", "-c", c.path}, args...)...)
	}
	lock("x", "true").fails(t, exitUsage, "then --")
	lock("x", "--ttl", "10ms", "--", "true").fails(t, exitUsage, "at least 1s")
	lock("x", "--", "no-such-program").fails(t, exitNotFound, "no-such-program")
	lock("x", "--", c.path).fails(t, exitCannotRun, "permission denied")
	lock("--guard").fails(t, exitUsage, "only `oarlock lock` itself")

	holder := holdLock(t, c, "1m", `sleep 300 & echo started; wait`)
	lock("x", "--wait", "0s", "--", "true").fails(t, exitLockBusy, "oarlock kv get locks/x")
	require.Equal(t, 128+int(syscall.SIGTERM), holder.terminate())
	require.Empty(t, holder.rest())

	holder = holdLock(t, c, "1h", stubborn)
	oarlock(t, "kv", "-c", c.path, "put", "locks/x", "operator").succeeds(t)
	require.Empty(t, holder.rest())
	require.Equal(t, exitLockLost, holder.awaitExit())
	require.Equal(t, "operator\n", oarlock(t, "kv", "-c", c.path, "get", "locks/x").succeeds(t))
}

func TestLockEndsWithItsShardSet(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.createKeyValueShards("users", 1)
	holder := startStreamed(t, "lock", "-c", c.path, "--shards", "users", "--ttl", "1h", "x", "--", "sh", "-c", stubborn)
	require.Equal(t, "started", holder.line())
	oarlock(t, "shards", "delete", c.path, "users", "--confirm", "users").succeeds(t)
	c.createKeyValueShards("users", 1)
	require.Empty(t, holder.rest())
	require.Equal(t, exitLockLost, holder.awaitExit())
}

func TestCommandIsStoppedIfTheLockCannotBeRenewed(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	holder := holdLock(t, c, "4s", stubborn)
	// The lock outlives its first lifetime.
	oarlock(t, "lock", "-c", c.path, "x", "--wait", "5s", "--", "true").fails(t, exitLockBusy)
	c.nodes[1].kill()
	require.Equal(t, "terminated\n", holder.rest())
	require.Equal(t, exitLockLost, holder.awaitExit())
	holder.awaitLog("could not be renewed in time")
}

func TestCommandIsStoppedIfOarlockIsPausedOrKilled(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	paused := holdLock(t, c, "3s", stubborn)
	require.NoError(t, paused.cmd.Process.Signal(syscall.SIGSTOP))
	next := holdLock(t, c, "1h", stubborn)
	require.NoError(t, paused.cmd.Process.Signal(syscall.SIGCONT))
	require.Empty(t, paused.rest(), "the guard has killed the command, which would otherwise report SIGTERM now")
	require.Equal(t, exitLockLost, paused.awaitExit())

	require.NoError(t, next.cmd.Process.Kill())
	require.Empty(t, next.rest())
}

func TestLockEndsProcessesThatHaveLeftItsGroup(t *testing.T) {
	slowtest.Mark(t)
	if runtime.GOOS != "linux" {
		t.Skip("needs /proc")
	}
	t.Parallel()
	c := startedCluster(t, 1)
	const job = `sh -c 'echo started; exec sleep 300'`
	for i, script := range []string{
		"exec env -i timeout 300 " + job,
		"timeout 300 env -i setsid " + job + "; true",
		"(setsid " + job + " &); sleep 300",
	} {
		for _, end := range []string{"stopped", "killed", "lost"} {
			name := fmt.Sprint(end, i)
			holder := startStreamed(t, "lock", "-c", c.path, "--ttl", "1h", name, "--", "sh", "-c", script)
			require.Equal(t, "started", holder.line())
			oarlock(t, "lock", "-c", c.path, name, "--wait", "0s", "--", "true").fails(t, exitLockBusy)
			switch end {
			case "stopped":
				holder.terminate()
			case "killed":
				require.NoError(t, holder.cmd.Process.Kill())
			case "lost":
				oarlock(t, "kv", "-c", c.path, "delete", "locks/"+name).succeeds(t)
			}
			require.Empty(t, holder.rest(), name)
		}
	}
	// A command that ends normally may leave a daemon behind. This one waits until oarlock has exited.
	const daemon = `exec 3>&1; (setsid sh -c 'echo; while [ -e /proc/$0/fd/0 ]; do sleep 0.05; done; echo alive >&3' $PPID &) | read line`
	require.Equal(t, "alive\n", holdLock(t, c, "1h", "echo started; "+daemon).rest())
}

func TestLockKeepsHangupsIgnoredAndRunsPlainScripts(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	script := filepath.Join(t.TempDir(), "no interpreter")
	// The shell writes the script: a file that this process has just written can be busy in a child that it is starting.
	const start = `echo 'kill -HUP $PPID $$; echo "$1"' >"$0"; chmod +x "$0"; trap '' HUP; exec "$@" "$0" 'a  b'`
	output, err := exec.Command("sh", "-c", start, script, binary, "lock", "-c", c.path, "x", "--").CombinedOutput()
	require.NoError(t, err, string(output))
	require.Equal(t, "a  b\n", string(output))
}

func TestLockInTheBackgroundOfAScriptForwardsAnInterrupt(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	const script = `"$@" sh -c 'kill -INT $PPID; exec sleep 60' & wait $!; echo $?`
	output, err := exec.Command("sh", "-c", script, "sh", binary, "lock", "-c", c.path, "x", "--").Output()
	require.NoError(t, err)
	require.Equal(t, "130\n", string(output))
}
