package main

import (
	"bufio"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// firstLineInTerminal runs a command whose output is a pseudo-terminal.
func firstLineInTerminal(t *testing.T, args ...string) string {
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skip("it needs a pseudo-terminal:", err)
	}
	defer screen.Close()
	require.NoError(t, unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(screen.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	terminal, err := os.OpenFile("/dev/pts/"+strconv.Itoa(int(number)), os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	defer terminal.Close()
	c := exec.CommandContext(t.Context(), binary, args...)
	c.Stdout = terminal
	require.NoError(t, c.Run())
	line, err := bufio.NewReader(screen).ReadString('\n')
	require.NoError(t, err)
	return line
}

func TestValueIsEscapedInATerminalAndExactInAPipe(t *testing.T) {
	t.Parallel()
	c := startedCluster(t, 1)
	const value = "\x1b[2J\u009b\r"
	oarlock(t, "kv", "put", "-c", c.path, "k", value).succeeds(t)
	require.Equal(t, value+"\n", oarlock(t, "kv", "get", "-c", c.path, "k").succeeds(t))
	oarlock(t, "status", c.path+value).fails(t, exitUsage, `\x1b[2J\u009b\x0d`)
	require.Equal(t, `\x1b[2J\u009b\x0d`+"\r\n", firstLineInTerminal(t, "kv", "get", "-c", c.path, "k"))
	require.Equal(t, `{"key":"k","value":"\u001b[2J\u009b\r"}`+"\r\n", firstLineInTerminal(t, "kv", "export", "-c", c.path))
}
