package main

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// firstLineInTerminal runs a command whose output is a pseudo-terminal.
func firstLineInTerminal(t *testing.T, args ...string) string {
	screen, terminal := openTerminal(t)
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

// openTerminal returns both ends of a new pseudo-terminal.
func openTerminal(t *testing.T) (screen, terminal *os.File) {
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skip("it needs a pseudo-terminal:", err)
	}
	t.Cleanup(func() { _ = screen.Close() })
	require.NoError(t, unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(screen.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	terminal, err = os.OpenFile("/dev/pts/"+strconv.Itoa(int(number)), os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = terminal.Close() })
	return screen, terminal
}

func TestLockedCommandCanReadTheTerminalAndGivesItBack(t *testing.T) {
	t.Parallel()
	c := startedCluster(t, 1)
	screen, terminal := openTerminal(t)
	ctx, cancel := context.WithTimeout(t.Context(), commandTimeout)
	defer cancel()
	shell := exec.CommandContext(ctx, "sh", "-c",
		`"$0" lock -c "$1" x -- sh -c 'echo asking; read a; echo "first $a"'; read b; echo "second $b"`, binary, c.path)
	shell.Stdin, shell.Stdout, shell.Stderr = terminal, terminal, terminal
	shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	require.NoError(t, shell.Start())
	require.NoError(t, terminal.Close())
	lines := bufio.NewReader(screen)
	const controlZ = "\x1a"
	for _, step := range [][2]string{{"asking", controlZ + "one\n"}, {"first one", "two\n"}, {"second two", ""}} {
		for line := ""; strings.TrimSpace(line) != step[0]; {
			var err error
			line, err = lines.ReadString('\n')
			require.NoError(t, err, step[0])
		}
		_, err := screen.WriteString(step[1])
		require.NoError(t, err)
	}
	require.NoError(t, shell.Wait())
}

func TestVerbIsAFileNameOnlyOutsideATerminalOrIfTheFileExists(t *testing.T) {
	t.Parallel()
	c, dir := startedCluster(t, 1), t.TempDir()
	_, terminal := openTerminal(t)
	backUp := func(typed bool) error {
		command := exec.CommandContext(t.Context(), binary, "backup", "-c", c.path, "list")
		if command.Dir = dir; typed {
			command.Stdin, command.Stdout = terminal, terminal
		}
		return command.Run()
	}
	require.EqualError(t, backUp(true), "exit status 2")
	require.NoFileExists(t, dir+"/list")
	require.NoError(t, backUp(false))
	require.NoError(t, backUp(true))
}
