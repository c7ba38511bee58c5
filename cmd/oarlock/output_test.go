package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// startWithOutput starts a member that writes its standard output and standard error to the given pipe.
func (c *testCluster) startWithOutput(id raft.ServerID, levels string, write *os.File) {
	c.t.Helper()
	if runtime.GOOS == "windows" {
		c.t.Skip("there is no shell here to give a process a pipe")
	}
	script := `OARLOCK_LOG=$3 exec "$0" node "$1" "$2" >&3 2>&3 3>&-`
	cmd := exec.Command("sh", "-c", script, binary, c.path, fmt.Sprint(id), levels)
	cmd.ExtraFiles = []*os.File{write}
	c.startWith(id, cmd)
}

func TestServersSurviveAClosedLogPipe(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	oarlock(t, "init", c.path).succeeds(t)
	for _, m := range c.conf.Members {
		read, write, err := os.Pipe()
		require.NoError(t, err)
		c.startWithOutput(m.ID, "debug", write)
		require.NoError(t, errors.Join(write.Close(), read.Close()))
	}
	leader := c.leader()
	c.nodes[leader].kill() // the election makes the other servers write many log lines
	require.NotEqual(t, leader, c.leader())
	for id, n := range c.nodes {
		if id != leader {
			require.Zero(t, n.terminate(), "server %d", id)
		}
	}
}

func TestBlockedLogPipeBlocksNeitherWritesNorShutdown(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	// A shutdown that waited for the pipe would outlast the test.
	c := newTestCluster(t, 1, func(conf *config.Config) { conf.Timing.CloseTimeout = 2 * testTimeout })
	oarlock(t, "init", c.path).succeeds(t)
	read, write := fullPipe(t)
	c.startWithOutput(1, "debug", write)
	c.leader()
	kept := make(ackedWrites)
	c.write(c.connect(), kept, "key", 10, 0)
	eventually(t, "the status says so", func() error {
		notes, _ := c.statusNotes()
		if !strings.Contains(notes["1"], "log output has been blocked since") {
			return fmt.Errorf("it says %q", notes["1"])
		}
		return nil
	})
	require.Zero(t, c.nodes[1].terminate())

	// If the pipe is read again before the server exits, the server's last log line still arrives.
	c.startWithOutput(1, "info", write)
	c.leader()
	require.NoError(t, write.Close())
	text := make(chan string, 1)
	go func() {
		all, _ := io.ReadAll(read)
		text <- string(all)
	}()
	require.Zero(t, c.nodes[1].terminate())
	require.Contains(t, <-text, "msg=closed")
}

// fullPipe returns a pipe whose buffer is full, so that writes block until it is read.
func fullPipe(t *testing.T) (read, write *os.File) {
	read, write, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { read.Close(); write.Close() })
	require.NoError(t, write.SetWriteDeadline(time.Now().Add(100*time.Millisecond)))
	_, err = io.Copy(write, endlessReader{})
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	return read, write
}

func TestCommandExitsAlthoughStderrIsBlocked(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	_, write := fullPipe(t)
	cmd := exec.Command(binary, "node", "no-such-file", "1")
	cmd.Stderr, cmd.Env = write, cleanEnvironment()
	ended := make(chan error, 1)
	require.NoError(t, cmd.Start())
	go func() { ended <- cmd.Wait() }()
	select {
	case err := <-ended:
		var exit *exec.ExitError
		require.ErrorAs(t, err, &exit)
		require.Equal(t, 78, exit.ExitCode())
	case <-time.After(testTimeout):
		require.NoError(t, cmd.Process.Kill())
		require.Fail(t, "the command waits for a reader")
	}
}

// endlessReader is a reader that never reaches the end of its input.
type endlessReader struct{}

func (endlessReader) Read(p []byte) (int, error) { return len(p), nil }
