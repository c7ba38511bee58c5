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
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster" //nolint:depguard // Ports must stay reserved while a server is down.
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

func TestReadmeProgramHasAtMost30LinesAfterItsImports(t *testing.T) {
	_, code, found := strings.Cut(readmeProgram(t), "\n)\n")
	require.True(t, found, "the program has no imports")
	require.LessOrEqual(t, len(strings.FieldsFunc(code, func(r rune) bool { return r == '\n' })), 30)
}

// The test builds the program against this checkout. scripts/readme-test.sh runs the README's commands to install it.
func TestReadmeProgramBuildsAndSurvivesTheLossOfTheLeader(t *testing.T) {
	if testing.Short() && os.Getenv("OARLOCK_SLOW_TESTS") == "" {
		t.Skip("slow: make test-all runs it")
	}
	dir := t.TempDir()
	server := killAndRestartLeader(t, dir, build(t, readmeProgram(t)), "-members", memberList(freeAddresses(t, 3)))
	require.NoError(t, server.Signal(syscall.SIGTERM))
	exit, err := server.Wait()
	require.NoError(t, err)
	require.True(t, exit.Success(), "the program closes its node at SIGTERM: %v", exit)
}

// build compiles a program in a module of its own, and returns the path of the executable.
func build(t *testing.T, program string) string {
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
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(program), 0o600))
	run("go", "mod", "init", "example.com/words")
	run("go", "mod", "edit", "-require=github.com/oarlock/oarlock@v0.0.0", "-replace=github.com/oarlock/oarlock="+checkout)
	run("go", "list", "-mod=mod", "-deps", ".") // resolves every dependency, as go get does
	// In a workspace, Go reuses the packages that it has compiled for this checkout, even with -trimpath.
	workspace = filepath.Join(dir, "go.work")
	run("go", "work", "init", ".", checkout)
	run("go", "build", "-mod=readonly", "-o", "words", ".")
	return filepath.Join(dir, "words")
}

func freeAddresses(t *testing.T, count int) (addresses []string) {
	port := testcluster.Ports(t, count)
	for i := range count {
		addresses = append(addresses, fmt.Sprint("127.0.0.1:", port+i))
	}
	return addresses
}

// memberList returns the value of the flag -members. The first address is that of server 1.
func memberList(addresses []string) string {
	var members []string
	for i, address := range addresses {
		members = append(members, fmt.Sprint(i+1, "@", address))
	}
	return strings.Join(members, ",")
}

func TestReadmeProgramSurvivesTheLossOfTheLeaderUnderWine(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: make test-all runs it, if Wine is set up")
	}
	dir := os.Getenv("OARLOCK_WINE_FOLDER")
	if dir == "" {
		t.Skip("make test-wine builds the programs for this test")
	}
	members := memberList(freeAddresses(t, 3))
	killAndRestartLeader(t, dir, "wine", "words.exe", "-members", members)
	second := exec.Command("wine", "words.exe", "-members", members, "-id", "1")
	second.Dir = dir
	out, err := second.CombinedOutput()
	require.Error(t, err, "%s", out)
	require.Contains(t, string(out), "another process has it open")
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
	servers[leader].kill(t)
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

	mu  sync.Mutex
	log strings.Builder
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
		close(s.out)
	}()
	go func() {
		for lines := bufio.NewScanner(log); lines.Scan(); {
			s.mu.Lock()
			s.log.WriteString(lines.Text() + "\n")
			s.mu.Unlock()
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
		if t.Failed() {
			t.Logf("%s:\n%s", c, s.logged())
		}
	})
	return s
}

func (s *serverProcess) logged() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.String()
}

func (s *serverProcess) awaitLog(t *testing.T, text string) {
	require.Eventually(t, func() bool { return strings.Contains(s.logged(), text) }, timeout, 10*time.Millisecond, "the log lacks %q", text)
}

func (s *serverProcess) kill(t *testing.T) {
	require.NoError(t, s.process.Kill())
	_, err := s.process.Wait()
	require.NoError(t, err)
}

func (s *serverProcess) propose(t *testing.T, word string) string {
	_, err := fmt.Fprintln(s.in, word)
	require.NoError(t, err)
	return s.answer(t)
}

func (s *serverProcess) answer(t *testing.T) string {
	select {
	case line, running := <-s.out:
		require.True(t, running, "the program has ended")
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

// A single dependency that looks up methods by a computed name makes the linker keep all exported methods, which adds megabytes.
func TestLinkerDropsUnusedMethods(t *testing.T) {
	const text = "the text of a method that nothing calls"
	program, err := os.ReadFile(build(t, readmeProgram(t)+`
type unused int

func (unused) Method() { println("`+text+`") }

func init() { _ = fmt.Sprint(unused(1)) }
`))
	require.NoError(t, err)
	require.False(t, strings.Contains(string(program), text))
}
