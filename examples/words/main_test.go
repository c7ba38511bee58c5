package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
)

// timeout is generous, because the test machine may be busy.
const timeout = 2 * time.Minute

// readmeProgram returns the first Go block of the README.
func readmeProgram(t *testing.T) string {
	readme, err := os.ReadFile("../../README.md")
	require.NoError(t, err)
	_, rest, found := strings.Cut(string(readme), "```go\n")
	require.True(t, found, "the README has no Go program")
	program, _, _ := strings.Cut(rest, "```\n")
	return program
}

func TestReadmeShowsThisProgram(t *testing.T) {
	program, err := os.ReadFile("main.go")
	require.NoError(t, err)
	require.Equal(t, string(program), readmeProgram(t), "README.md and examples/words/main.go differ")
}

// The test builds the program against this checkout. scripts/readme-test.sh runs the README's commands to install it.
func TestReadmeProgramBuildsAndSurvivesTheLossOfTheLeader(t *testing.T) {
	if testing.Short() && os.Getenv("OARLOCK_SLOW_TESTS") == "" {
		t.Skip("slow: make test-all runs it")
	}
	dir := t.TempDir()
	checkout, err := filepath.Abs("../..")
	require.NoError(t, err)
	workspace := "off"
	run := func(name string, args ...string) {
		c := exec.Command(name, args...)
		c.Dir, c.Env = dir, append(os.Environ(), "GOWORK="+workspace)
		out, err := c.CombinedOutput()
		require.NoError(t, err, "%s %v: %s", name, args, out)
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(readmeProgram(t)), 0o600))
	run("go", "mod", "init", "example.com/words")
	run("go", "mod", "edit", "-require=github.com/oarlock/oarlock@v0.0.0", "-replace=github.com/oarlock/oarlock="+checkout)
	run("go", "list", "-mod=mod", "-deps", ".") // resolves every dependency, as go get does
	// In a workspace, Go reuses the packages that it has compiled for this checkout, even with -trimpath.
	workspace = filepath.Join(dir, "go.work")
	run("go", "work", "init", ".", checkout)
	run("go", "build", "-mod=readonly", "-o", "words", ".")

	conf, err := config.Generate(3, filepath.Join(dir, "data"), exampletest.FreePorts(t, 3))
	require.NoError(t, err)
	require.NoError(t, os.Mkdir(filepath.Join(dir, "data"), 0o700))
	require.NoError(t, conf.Write(filepath.Join(dir, "cluster.toml")))
	for _, member := range conf.Members {
		require.NoError(t, conf.Format(member.ID))
	}
	server := killAndRestartLeader(t, dir, filepath.Join(dir, "words"))
	require.NoError(t, server.Signal(syscall.SIGTERM))
	exit, err := server.Wait()
	require.NoError(t, err)
	require.True(t, exit.Success(), "the program closes its node at SIGTERM: %v", exit)
}

func TestReadmeProgramSurvivesTheLossOfTheLeaderUnderWine(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: make test-all runs it, if Wine is set up")
	}
	dir := os.Getenv("OARLOCK_WINE_FOLDER")
	if dir == "" {
		t.Skip("make test-wine builds the programs for this test")
	}
	wine := func(args ...string) (string, error) {
		c := exec.Command("wine", args...)
		c.Dir = dir
		out, err := c.CombinedOutput()
		return string(out), err
	}
	out, err := wine("oarlock.exe", "init", "cluster.toml", "--port", strconv.Itoa(exampletest.FreePorts(t, 3)))
	require.NoError(t, err, out)
	killAndRestartLeader(t, dir, "wine", "words.exe")
	out, err = wine("words.exe", "-id", "1")
	require.Error(t, err, out)
	require.Contains(t, out, "another process has it open")
}

// killAndRestartLeader starts three servers with the command line, and checks their counts after each step. They run
// until the test ends. It returns the restarted one.
func killAndRestartLeader(t *testing.T, dir string, commandLine ...string) *os.Process {
	servers := map[int]*serverProcess{}
	for id := 1; id <= 3; id++ {
		servers[id] = start(t, dir, id, commandLine)
	}
	count := 0
	proposeOnEveryServer := func() {
		for id := range servers {
			count++
			require.Equal(t, fmt.Sprintf("%d <nil>", count), servers[id].propose(t, "hello"), "server %d", id)
		}
	}
	proposeOnEveryServer()
	leader := servers[1].leader(t)
	require.NoError(t, servers[leader].process.Kill())
	_, err := servers[leader].process.Wait()
	require.NoError(t, err)
	delete(servers, leader)
	proposeOnEveryServer()
	servers[leader] = start(t, dir, leader, commandLine)
	proposeOnEveryServer()
	return servers[leader].process
}

// serverProcess is a running server that reads words from its standard input.
type serverProcess struct {
	process *os.Process
	in      io.Writer
	out     chan string
	leaders chan int // leader ids from the server's log, oldest first
}

func start(t *testing.T, dir string, id int, commandLine []string) *serverProcess {
	c := exec.Command(commandLine[0], commandLine[1:]...)
	c.Args = append(c.Args, "-id", strconv.Itoa(id))
	c.Dir = dir
	in, err := c.StdinPipe()
	require.NoError(t, err)
	out, err := c.StdoutPipe()
	require.NoError(t, err)
	log, err := c.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, c.Start())
	s := &serverProcess{process: c.Process, in: in, out: make(chan string, 16), leaders: make(chan int, 1024)}
	go func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			s.out <- lines.Text()
		}
	}()
	go func() {
		for lines := bufio.NewScanner(log); lines.Scan(); {
			if _, of, found := strings.Cut(lines.Text(), " leader component=server "); found {
				if _, leader, known := strings.Cut(of, " leader="); known {
					if n, err := strconv.Atoi(leader); err == nil {
						s.leaders <- n
					}
				}
			}
		}
	}()
	t.Cleanup(func() {
		_ = c.Process.Kill() // The test may have killed the process already.
		_ = c.Wait()
	})
	return s
}

func (s *serverProcess) propose(t *testing.T, word string) string {
	_, err := fmt.Fprintln(s.in, word)
	require.NoError(t, err)
	select {
	case line := <-s.out:
		return line
	case <-time.After(timeout):
		require.Fail(t, "no answer")
		return ""
	}
}

// leader returns the leader that the server has logged most recently.
func (s *serverProcess) leader(t *testing.T) (id int) {
	select {
	case id = <-s.leaders:
	case <-time.After(timeout):
		require.Fail(t, "no leader")
	}
	for {
		select {
		case id = <-s.leaders:
		default:
			return id
		}
	}
}
