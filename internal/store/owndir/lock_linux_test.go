//go:build amd64 || arm64

package owndir

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/testcluster"
)

const contenderDirVariable = "OWNDIR_TEST_CONTENDER"

// contender is a child process that performs one lock operation for each line of its standard input.
type contender struct {
	cmd     *exec.Cmd
	input   io.Writer
	replies *bufio.Scanner
}

// startContender starts a contender. Processes that it forks run until the write end of the pipe keepAlive is closed.
func startContender(t *testing.T, dir string, keepAlive *os.File) *contender {
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), contenderDirVariable+"="+dir)
	cmd.ExtraFiles = []*os.File{keepAlive}
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	output, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	c := &contender{cmd: cmd, input: input, replies: bufio.NewScanner(output)}
	t.Cleanup(c.kill)
	return c
}

func (c *contender) run(operation string) string {
	fmt.Fprintln(c.input, operation)
	c.replies.Scan()
	return c.replies.Text()
}

func (c *contender) kill() {
	c.cmd.Process.Kill()
	c.cmd.Wait()
}

// runContender is the main function of a contender.
func runContender(dir string) {
	shortenLockTimeout()
	path := filepath.Join(dir, "LOCK")
	var lock io.Closer
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var err error
		switch input.Text() {
		case "lock":
			lock, err = Acquire(dir)
		case "lock like 0.2.0":
			file, _ := openLockFile(path)
			lock = file
			if setLock(file, unix.F_SETLK, unix.F_WRLCK, 0, toEndOfFile) != nil {
				err = errors.Join(errors.New("refused"), file.Close())
			}
		case "unlock":
			err = lock.Close()
		case "read":
			_, err = os.ReadFile(path)
		case "fork":
			if errno := forkIdleChild(); errno != 0 {
				err = errno
			}
		}
		fmt.Println(err)
	}
}

// forkIdleChild forks without exec, as Python's multiprocessing does. The child has no working Go runtime, so it only
// waits for the end of the pipe on descriptor 3.
//
//go:nosplit
//go:norace
func forkIdleChild() syscall.Errno {
	pid, _, errno := syscall.RawSyscall6(syscall.SYS_CLONE, uintptr(syscall.SIGCHLD), 0, 0, 0, 0, 0)
	if errno == 0 && pid == 0 {
		syscall.RawSyscall6(syscall.SYS_READ, 3, 0, 1, 0, 0, 0)
		syscall.RawSyscall6(syscall.SYS_EXIT_GROUP, 0, 0, 0, 0, 0, 0)
	}
	return errno
}

// Three processes lock a directory in the current way or as version 0.2.0 does. The holder reads the lock file, forks,
// unlocks or is killed. A lock attempt must succeed if and only if no living contender holds the lock.
func TestLockIsHeldExactlyUntilItsHolderUnlocksOrDies(t *testing.T) {
	if dir := os.Getenv(contenderDirVariable); dir != "" {
		runContender(dir)
		return
	}
	t.Parallel()
	seed := testcluster.Seed(t)
	random, dir := rand.New(rand.NewPCG(seed, 0)), t.TempDir()
	keepAlive, stopChildren, err := os.Pipe()
	require.NoError(t, err)
	defer keepAlive.Close()
	defer stopChildren.Close()
	opened, err := os.Open(dir)
	require.NoError(t, err)
	defer opened.Close()
	childrenInheritLock := isLockInherited(opened.Fd())

	var contenders [3]*contender
	for i := range contenders {
		contenders[i] = startContender(t, dir, keepAlive)
	}
	var holder *contender
	var isOldVersion, hasRead, hasForked bool
	for step := range 300 {
		i := random.IntN(len(contenders))
		c, operation := contenders[i], lockOperations[random.IntN(len(lockOperations))]
		if c == holder {
			operation = []string{"read", "fork", "unlock", "kill"}[random.IntN(4)]
		}
		want := "<nil>"
		switch {
		case operation == "read" && isOldVersion, operation == "kill" && hasForked && childrenInheritLock:
			continue // These are the two known limits of the lock.
		case operation == "kill":
			c.kill()
			contenders[i], holder = startContender(t, dir, keepAlive), nil
			continue
		case operation == "read":
			hasRead = true
		case operation == "fork":
			hasForked = true
		case operation == "unlock":
			holder = nil
		case holder == nil:
			holder, isOldVersion, hasRead, hasForked = c, operation != "lock", false, false
		case operation != "lock":
			want = "refused"
		case hasRead || !ReportsProcess:
			want = "another process has it open"
		default:
			want = fmt.Sprintf("process %d has it open", holder.cmd.Process.Pid)
		}
		require.Equal(t, want, c.run(operation), "step %d: %s", step, operation)
	}
}
