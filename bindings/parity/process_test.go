package parity

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	// waitMax limits every wait for an event that should happen soon. Only a failing test waits that long.
	waitMax = 60 * time.Second
	// memberVariable is the environment variable that makes the test binary run the Go member program.
	memberVariable = "OARLOCK_PARITY_MEMBER"
	// exitedAnswer stands in for the answer of a process that has exited.
	exitedAnswer = "error unknown the process has exited"
)

var languages = []string{"go", "c", "python"}

// memberCommands maps each language to the command that starts its member program. It is nil without the library.
var memberCommands map[string][]string

func TestMain(m *testing.M) {
	var err error
	if os.Getenv(memberVariable) != "" {
		err = runGoMember(os.Args[1:])
	} else {
		err = runTests(m)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runTests compiles the C member program if OARLOCK_LIBRARY names the library, and runs the tests.
func runTests(m *testing.M) error {
	library := os.Getenv("OARLOCK_LIBRARY")
	if library == "" {
		m.Run()
		return nil
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "oarlock-parity")
	if err != nil {
		return err
	}
	program := filepath.Join(dir, "member")
	output, err := exec.Command("gcc", "-std=c11", "-Wall", "-Wextra", "-Werror", "-pthread", "-I../c/include",
		"testdata/member.c", library, "-Wl,-rpath,"+filepath.Dir(library), "-o", program).CombinedOutput()
	if err != nil {
		return fmt.Errorf("compiling the C member: %w\n%s", errors.Join(err, os.RemoveAll(dir)), output)
	}
	python := cmp.Or(os.Getenv("PYTHON"), "python3")
	memberCommands = map[string][]string{"go": {self}, "c": {program}, "python": {python, "testdata/member.py"}}
	m.Run()
	return os.RemoveAll(dir)
}

// A process is one run of a member program.
type process struct {
	t        *testing.T
	name     string
	command  *exec.Cmd
	requests io.WriteCloser
	answers  *bufio.Reader
	mutex    sync.Mutex // allows one request at a time
}

// startProcess starts a member program, which appends its log to logFile. The process is killed when the test ends.
func startProcess(t *testing.T, name, language, logFile string, args []string) *process {
	t.Helper()
	words := slices.Concat(memberCommands[language], args)
	p := &process{t: t, name: name, command: exec.Command(words[0], words[1:]...)}
	p.command.Env = append(os.Environ(), memberVariable+"=1", "PYTHONPATH=../python")
	log, err := os.OpenFile(logFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(t, err)
	p.command.Stderr = log
	p.requests, err = p.command.StdinPipe()
	must(t, err)
	answers, err := p.command.StdoutPipe()
	must(t, err)
	p.answers = bufio.NewReader(answers)
	must(t, errors.Join(p.command.Start(), log.Close()))
	t.Cleanup(p.kill)
	return p
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// kill ends the process with SIGKILL. Both calls fail harmlessly if the process has already exited.
func (p *process) kill() {
	_ = p.command.Process.Kill()
	_ = p.command.Wait()
}

// killIfHung kills the process unless the returned timer is stopped in time, so a hang fails only one test.
func (p *process) killIfHung() *time.Timer {
	return time.AfterFunc(2*waitMax, func() { _ = p.command.Process.Kill() })
}

// exit closes the program's input, which makes it close its server, and checks the exit status.
func (p *process) exit() {
	p.t.Helper()
	defer p.killIfHung().Stop()
	if err := errors.Join(p.requests.Close(), p.command.Wait()); err != nil {
		p.t.Fatalf("%s did not exit cleanly: %v", p.name, err)
	}
}

// ask sends a request and returns the answer. The word MS in a request is replaced with the timeout waitMax.
func (p *process) ask(request string) string {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	defer p.killIfHung().Stop()
	line := strings.Replace(request, " MS", fmt.Sprint(" ", waitMax.Milliseconds()), 1)
	if _, err := fmt.Fprintln(p.requests, line); err != nil {
		return exitedAnswer
	}
	answer, err := p.answers.ReadString('\n')
	if err != nil {
		return exitedAnswer
	}
	return strings.TrimSpace(answer)
}

func matches(pattern, answer string) bool {
	return regexp.MustCompile("^(?:" + pattern + ")$").MatchString(answer)
}

// expect sends a request once, and fails the test unless the whole answer matches the regular expression.
func (p *process) expect(request, pattern string) string {
	p.t.Helper()
	answer := p.ask(request)
	if !matches(pattern, answer) {
		p.t.Fatalf("%s answered %q with %q, want %q", p.name, request, answer, pattern)
	}
	return answer
}

// await repeats a request until the whole answer matches the regular expression. The request must be safe to repeat.
func (p *process) await(request, pattern string) (answer string) {
	p.t.Helper()
	if !poll(func() bool { answer = p.ask(request); return answer == exitedAnswer || matches(pattern, answer) }) ||
		answer == exitedAnswer {
		p.t.Fatalf("%s keeps answering %q with %q, want %q", p.name, request, answer, pattern)
	}
	return answer
}

// poll reports whether a condition becomes true within waitMax.
func poll(condition func() bool) bool {
	for deadline := time.Now().Add(waitMax); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}
