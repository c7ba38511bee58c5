package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
)

// binary is the path of the oarlock executable, which is built once for all tests.
var binary string

// testsAtOnce is the number of parallel tests for each processor. The tests mostly wait for elections and timeouts.
const testsAtOnce = 3

func TestMain(m *testing.M) {
	flag.Parse()
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == "test.parallel" })
	if !given {
		if err := flag.Set("test.parallel", strconv.Itoa(testsAtOnce*runtime.GOMAXPROCS(0))); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	dir, err := os.MkdirTemp("", "oarlock-command-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	binary = filepath.Join(dir, "oarlock")
	if runtime.GOOS == "windows" {
		binary += ".exe"
	}
	code := 1
	if out, err := exec.Command("go", "build", "-o", binary, ".").CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "building the command: %v\n%s", err, out)
	} else {
		code = m.Run()
	}
	if err := os.RemoveAll(dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// commandTimeout is how long a test waits for a command to exit.
const commandTimeout = 4 * time.Minute

// commandResult holds the exit status and the output of a command.
type commandResult struct {
	code           int
	stdout, stderr string
}

// oarlock runs the command and waits for it to exit.
func oarlock(t *testing.T, args ...string) commandResult {
	t.Helper()
	return oarlockWith(t, nil, args...)
}

// oarlockWith runs the command with additional environment variables.
func oarlockWith(t *testing.T, env []string, args ...string) commandResult {
	t.Helper()
	return runToEnd(t, env, binary, args...)
}

func runToEnd(t *testing.T, env []string, name string, args ...string) commandResult {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), commandTimeout)
	defer cancel()
	var out, problems bytes.Buffer
	c := exec.CommandContext(ctx, name, args...)
	c.Stdout, c.Stderr, c.WaitDelay = &out, &problems, 5*time.Second
	// SIGTERM lets a script stop the servers that it has started.
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) }
	c.Env = append(cleanEnvironment(), env...)
	err := c.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("%s %q: %v", name, args, err)
	}
	e := commandResult{code: c.ProcessState.ExitCode(), stdout: out.String(), stderr: problems.String()}
	require.NoError(t, ctx.Err(), "%s %q did not end: %s", name, args, e.stderr)
	return e
}

// cleanEnvironment returns the test's environment without the OARLOCK_ variables, which would change the log output.
func cleanEnvironment() []string {
	var env []string
	for _, v := range os.Environ() {
		if !strings.HasPrefix(v, "OARLOCK_") {
			env = append(env, v)
		}
	}
	return env
}

// succeeds checks that the command exited with status 0, and returns its standard output.
func (e commandResult) succeeds(t *testing.T) string {
	t.Helper()
	require.Zero(t, e.code, "%s%s", e.stdout, e.stderr)
	return e.stdout
}

// fails checks the command's exit status, and that it printed exactly one error, which contains all the given texts.
func (e commandResult) fails(t *testing.T, code int, words ...string) {
	t.Helper()
	require.Equal(t, code, e.code, "%s%s", e.stdout, e.stderr)
	for _, w := range words {
		require.Contains(t, e.stderr, w)
	}
	require.Equal(t, 1, strings.Count("\n"+e.stderr, "\noarlock: "), "the error is said once: %s", e.stderr)
	require.NotContains(t, e.stderr, "oarlock: oarlock: ")
	require.NotContains(t, e.stderr, "goroutine ")
}

func TestErrorNamesTheProgramOnce(t *testing.T) {
	require.Equal(t, `key "a: oarlock: b": not sent (no leader)`,
		withoutPrefixes(`oarlock: key "a: oarlock: b": oarlock: not sent (oarlock: no leader)`))
}

func TestHelpListsTheCommandsAndTheLogVariable(t *testing.T) {
	t.Parallel()
	help := oarlock(t, "--help").succeeds(t)
	for _, c := range []string{"init", "join", "node", "cluster", "status", "member", "leader", "kv", "demo"} {
		require.Contains(t, help, "\n  "+c+" ")
		require.Contains(t, oarlock(t, c, "--help").succeeds(t), "oarlock "+c)
	}
	require.Contains(t, help, "OARLOCK_LOG=raft=debug,info")
	require.Equal(t, help, oarlock(t).succeeds(t), "without words it says what there is")
	for _, c := range []string{"get", "put", "append", "delete", "cas"} {
		require.Contains(t, oarlock(t, "kv").succeeds(t), "\n  "+c+" ")
	}
	for _, c := range []string{"grow", "restart"} {
		require.Contains(t, oarlock(t, "demo", "--help").succeeds(t), "\n  "+c+" ")
	}
	require.Contains(t, oarlock(t, "kv", "put", "--help").succeeds(t), "--ttl")
	require.Contains(t, oarlock(t, "node", "--help").succeeds(t), "Exit status 3")
}

func TestInvalidArgumentsFailWithAUsageErrorAndAHint(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "cluster.toml")
	oarlock(t, "init", path).succeeds(t)
	for _, c := range []struct {
		args  []string
		words []string
	}{
		{[]string{"nod", path, "1"}, []string{`no command "nod"`, `did you mean "node"?`}},
		{[]string{"kv", "gte", "k"}, []string{`oarlock kv has no command "gte"`, `did you mean "get"?`}},
		{[]string{"kv", "zzzzzzzz"}, []string{"`oarlock kv --help` lists"}},
		{[]string{"node", path}, []string{"ID is missing", "oarlock node [CONFIG] ID"}},
		{[]string{"node", path, "1", "2"}, []string{`unexpected argument "2"`}},
		{[]string{"node", "1", path}, []string{"CONFIG must come first: oarlock node " + path + " 1"}},
		{[]string{"node", path, "1", "--inti"}, []string{"unknown flag: --inti"}},
		{[]string{"node", path, "first"}, []string{`ID "first" is not a number`, "the id of a member"}},
		{[]string{"cluster", path, "4"}, []string{`N "4" is not a number from 1 to 3`, "the number of members"}},
		{[]string{"status", filepath.Join(dir, "none.toml")}, []string{"none.toml: no such file", "-c HOST:PORT"}},
		{[]string{"init", filepath.Join(dir, "new.toml"), "--member", "2"}, []string{"new.toml does not exist", "--member needs an existing file"}},
		{[]string{"init", path, "--port", "99"}, []string{"exists", "--port applies only when creating a new file"}},
		{[]string{"init", filepath.Join(dir, "big.toml"), "--members", "100"}, []string{"100 members", "3 or 5 is typical"}},
		{[]string{"demo", "--keys", "0"}, []string{"--keys (0)", "must be positive"}},
	} {
		code := exitUsage
		if c.args[0] == "node" || c.args[0] == "cluster" {
			code = exitServerUsage
		}
		oarlock(t, c.args...).fails(t, code, c.words...)
	}
	oarlock(t, "node", path, "7").fails(t, exitServerConfig, "there is no member 7; the members are: 1, 2, 3")
	require.NoFileExists(t, filepath.Join(dir, "big.toml"))
}

func TestNodeRefusesInvalidLogLevels(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "cluster.toml")
	oarlock(t, "init", path).succeeds(t)
	for value, words := range map[string][]string{
		"raft=loud":       {`OARLOCK_LOG: "raft=loud": "loud" is not a level (debug, info, warn, error, off)`},
		"raft=debgu,info": {`"debgu" is not a level`, `did you mean "debug"?`},
		"raft=debug,,":    {"has an empty item"},
		"=debug":          {"has no component before \"=\""},
		"info,warn":       {`"warn": the level is already set`},
		"rafft=debug":     {`OARLOCK_LOG: unknown component "rafft" (raft, server, tcp, pebble, seglog, archive)`, `did you mean "raft"?`},
	} {
		oarlockWith(t, []string{"OARLOCK_LOG=" + value}, "node", path, "1").fails(t, exitServerUsage, words...)
	}
}

func TestEveryLogComponentAcceptsALevel(t *testing.T) {
	for _, part := range []string{"raft", "server", "tcp", "pebble", "seglog"} {
		t.Setenv(config.LevelsVariable, part+"=debug")
		_, err := openLog(config.Default(), io.Discard)
		require.NoError(t, err, part)
	}
}
