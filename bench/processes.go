package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// answerTimeout leaves ample time for a start with an election.
const answerTimeout = time.Minute

// trial owns the processes and the files of one row.
type trial struct {
	*bench
	name, data string
	ctx        context.Context
	running    processes
}

// inTrial calls work, and then ends its processes and deletes their files.
func (b *bench) inTrial(name string, work func(*trial) error) error {
	ctx, cancel := context.WithCancel(b.ctx)
	t := &trial{bench: b, name: name, data: filepath.Join(b.dir, name), ctx: ctx}
	err := os.Mkdir(t.data, 0o700)
	if err == nil {
		err = work(t)
	}
	cancel()
	for _, p := range t.running {
		<-p.ended
	}
	if err = errors.Join(err, discard(t.data)); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// discard deletes files, and syncs that so that the disk does not free their blocks during the next measurement.
func discard(path string) error {
	parent, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(path), parent.Sync(), parent.Close())
}

type process struct {
	name    string
	command *exec.Cmd
	input   io.WriteCloser
	output  *json.Decoder
	pprof   string // address of its profiles, if it serves any

	ended chan struct{} // closed when the following fields may be read
	log   bytes.Buffer
	exit  error
}

type processes []*process

// spawn starts a process that ends with the trial, or with this process.
func (t *trial) spawn(name string, args ...string) (*process, error) {
	p := &process{name: name, command: exec.CommandContext(t.ctx, args[0], args[1:]...), ended: make(chan struct{})}
	p.command.Stderr, p.command.SysProcAttr = &p.log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	// A setting that was meant for the compiler must not tune the systems.
	p.command.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "GOGC=") || strings.HasPrefix(v, "GOMEMLIMIT=")
	})
	input, inputErr := p.command.StdinPipe()
	output, outputErr := p.command.StdoutPipe()
	if err := cmp.Or(inputErr, outputErr); err != nil {
		return nil, err
	}
	if err := p.command.Start(); err != nil {
		return nil, err
	}
	p.input, p.output, t.running = input, json.NewDecoder(output), append(t.running, p)
	go func() {
		p.exit = p.command.Wait()
		close(p.ended)
	}()
	return p, nil
}

func (p *process) kill() { _ = p.command.Process.Kill() } // It fails only if the process has ended.

// failure ends the process, and adds the end of its log to an error.
func (p *process) failure(err error) error {
	p.kill()
	<-p.ended
	return fmt.Errorf("process %s (%s): %w\n%s", p.name, p.command.ProcessState, err, p.log.Bytes()[max(0, p.log.Len()-4096):])
}

// requestTurn kills a worker that does not answer in time.
func (p *process) requestTurn(at pace, call string) (done turn, err error) {
	defer time.AfterFunc(5*answerTimeout+at.turn, p.kill).Stop() // The first turn waits until a table is filled.
	if _, err = fmt.Fprintln(p.input, strings.TrimSpace(fmt.Sprint(at.lead.Seconds(), at.turn.Seconds(), " ", call))); err == nil {
		err = p.output.Decode(&done)
	}
	if err != nil {
		return done, p.failure(fmt.Errorf("no answer: %w", err))
	}
	return done, nil
}

// ask sends a line, and adds the fields of the process's answer to answer.
func (p *process) ask(answer any, request ...any) error {
	defer time.AfterFunc(5*answerTimeout, p.kill).Stop()
	_, err := fmt.Fprintln(p.input, request...)
	if err == nil {
		err = p.output.Decode(answer)
	}
	if err != nil {
		return p.failure(fmt.Errorf("no answer: %w", err))
	}
	return nil
}

// finish lets a worker close its servers. It fails if one of them had stopped, which makes the turns invalid.
func (p *process) finish() error {
	defer time.AfterFunc(answerTimeout, p.kill).Stop()
	err := p.input.Close()
	<-p.ended
	if err = cmp.Or(p.exit, err); err != nil {
		return p.failure(err)
	}
	return nil
}

// execute runs a command to its end.
func execute(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

// checkout is a source tree of oarlock, with the paths of the programs that this run has built from it.
type checkout struct{ root, worker, oarlock, etcd string }

// build compiles a package into build/bench, once in each run.
func (c *checkout) build(ctx context.Context, path *string, name, module, pkg string) error {
	if *path != "" {
		return nil
	}
	to, err := filepath.Abs(filepath.Join(c.root, "build/bench", name))
	if err == nil {
		err = execute(ctx, "go", "build", "-C", filepath.Join(c.root, module), "-o", to, pkg)
	}
	if err == nil {
		*path = to
	}
	return err
}

// libraryDir returns the directory of the C library.
func (c *checkout) libraryDir() (string, error) {
	dir := filepath.Join(c.root, "build/lib")
	if _, err := os.Stat(filepath.Join(dir, "liboarlock.so.1")); err != nil {
		return "", fmt.Errorf("run `make lib` in %s: %w", c.root, err)
	}
	return filepath.Abs(dir)
}
