package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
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
	slowtest.Mark(t)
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
	slowtest.Mark(t)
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

// inTerminal runs a command in the directory of a cluster's file. It returns what a terminal shows, and the exit status.
func inTerminal(t *testing.T, c *testCluster, line string, more ...string) (shown string, status int) {
	screen, terminal := openTerminal(t)
	ctx, cancel := context.WithTimeout(t.Context(), commandTimeout)
	defer cancel()
	command := exec.CommandContext(ctx, binary, append(strings.Fields(line), append(more, "-c", c.path)...)...)
	command.Dir, command.Stdin, command.Stdout, command.Stderr = filepath.Dir(c.path), terminal, terminal, terminal
	require.NoError(t, command.Start())
	require.NoError(t, terminal.Close())
	text, err := io.ReadAll(screen)
	require.ErrorIs(t, err, syscall.EIO) // the command has closed the terminal
	_ = command.Wait()                   // The caller checks the status.
	return string(text), command.ProcessState.ExitCode()
}

func TestVerbAsAFileNameIsRefusedEvenIfThatFileExists(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	refused := func(command string) {
		shown, status := inTerminal(t, c, command, "list")
		require.Equal(t, exitUsage, status, shown)
		require.Contains(t, shown, "did you mean `oarlock backup --info PATH`?")
	}
	refused("backup")
	refused("archive")
	file := filepath.Join(filepath.Dir(c.path), "list")
	_, err := os.Lstat(file)
	require.ErrorIs(t, err, os.ErrNotExist)
	shown, status := inTerminal(t, c, "backup", "./list")
	require.Zero(t, status, shown)
	require.FileExists(t, file)
	refused("backup")
}

func TestShardHasItsNameInATerminalAndItsIDInAPipe(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	oarlock(t, "shards", "create", c.path, "users", "--count", "1").succeeds(t)
	id := fmt.Sprint(decoded[shardRow](t, oarlock(t, "group", "show", c.path, "users/0", "--json")).Group)
	for _, line := range []string{"snapshot", "verify", "backup file", "rollback file --dry-run", "leader step-down"} {
		shown, _ := inTerminal(t, c, line, "--group", id)
		require.Contains(t, shown, "users", line)
		require.NotContains(t, shown, id, line)
	}
	oarlock(t, "kv", "-c", c.path, "put", "k", "group "+id).succeeds(t)
	for _, line := range []string{"kv get k", "log tail --group 1 --from first --no-follow", "group show users/0"} {
		shown, _ := inTerminal(t, c, line)
		require.Contains(t, shown, "group "+id, line)
	}
	file := filepath.Join(t.TempDir(), "file")
	require.Contains(t, oarlock(t, "backup", c.path, file, "--group", id).stderr, "note: users/0 has the id "+id+"\nbacked up group "+id)
	require.Contains(t, oarlock(t, "rollback", c.path, file, "--group", id, "--dry-run").succeeds(t), "all writes to group "+id)
}

func TestArchivedShardsAreSummedUpAndChosenByName(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const archiverID = 99
	type description struct {
		Verified bool
		Sets     []backup.ShardSet
		Groups   []struct{ Group raft.GroupID }
	}
	c, dir, file := startedCluster(t, 1), t.TempDir(), filepath.Join(t.TempDir(), "file")
	describe := func(words ...string) description {
		return decoded[description](t, oarlock(t, append([]string{"backup", "--json"}, words...)...))
	}
	awaitArchive := func(at time.Time) {
		eventually(t, "the archive has the state", func() error {
			_, err := archive.Export(t.Context(), archive.Directory(dir), archive.Point{Time: at, Group: catalog.Group}, io.Discard)
			if err == nil {
				_, err = archive.Export(t.Context(), archive.Directory(dir), archive.Point{Time: at}, io.Discard)
			}
			return err
		})
	}
	archiver := c.startWith(archiverID, exec.Command(binary, "archive", c.path, dir, "--interval", "50ms"))
	createSet := func(groups int) (time.Time, []raft.GroupID) {
		oarlock(t, "shards", "create", c.path, "users", "--count", "3").succeeds(t)
		eventually(t, "every shard has a full backup", func() error {
			info, err := archive.Check(t.Context(), archive.Directory(dir))
			if err == nil && len(info.Others) < groups {
				err = fmt.Errorf("only %d groups", len(info.Others))
			}
			return err
		})
		at := time.Now().Add(2 * time.Second).Truncate(time.Millisecond)
		awaitArchive(at)
		return at, describe(c.path, file, "--force").Sets[0].Groups
	}
	before, former := createSet(4)
	oarlock(t, "shards", "delete", c.path, "users", "--confirm", "users").succeeds(t)
	_, current := createSet(7)
	require.Zero(t, archiver.terminate(), "%s", archiver.log)
	delete(c.nodes, archiverID)
	c.stop()

	for _, source := range []string{dir, file} {
		require.False(t, describe("--info", source).Verified)
		one := describe("--check", source, "--group", "users/2")
		require.True(t, one.Verified)
		require.Len(t, one.Groups, 1)
		require.Equal(t, current[2], one.Groups[0].Group)
		oarlock(t, "backup", "--check", source, "--group", "users/3").fails(t, exitFailed, "users/0 to users/2")
		oarlock(t, "backup", "--check", source, "--group", "7", "--json").fails(t, exitFailed, "does not hold group 7")
		oarlock(t, "backup", "--info", source, "--group", "7").fails(t, exitFailed, "does not hold group 7")
	}
	require.Equal(t, former[2], describe("--from-archive", dir, file+"2", "--group", "users/2", "--until", formatExactTime(before)).Groups[0].Group)
	shown := oarlock(t, "backup", "--info", dir).succeeds(t)
	common := regexp.MustCompile(`\nusers +3 .* (\S+) to (\S+)`).FindStringSubmatch(shown)
	require.Len(t, common, 3, shown)
	for _, at := range common[1:] {
		require.Len(t, describe("--info", dir, "--until", at).Groups, 5)
	}
	deleted := regexp.MustCompile(`\nusers \(former\) +3 .* to (\S+)`).FindStringSubmatch(shown)
	require.Len(t, deleted, 2, shown)
	require.Equal(t, former, describe("--info", dir, "--until", deleted[1]).Sets[0].Groups)
	require.Contains(t, shown, fmt.Sprint("--shards users --set-id ", former[0]))
	require.Less(t, strings.Count(shown, "\n"), 20, shown)

	lost, err := filepath.Glob(filepath.Join(dir, fmt.Sprintf("*%d*full*", current[1])))
	require.NoError(t, err)
	for _, full := range lost {
		require.NoError(t, os.Remove(full))
	}
	shown, status := inTerminal(t, c, "backup --check", dir)
	require.Equal(t, exitFailed, status, shown)
	require.Regexp(t, `(?s)\nusers +3 [^\n]* none.*\[users/1\]: nothing can be restored.*oarlock: .*shard users/1`, shown)
	failed := oarlock(t, "backup", "--check", dir, "--json")
	failed.fails(t, exitFailed, "note: users/1 has the id")
	require.Contains(t, failed.stdout, `"verified": false`)
}
