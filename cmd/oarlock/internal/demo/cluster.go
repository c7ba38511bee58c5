package demo

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// cluster holds the demo's server processes, and a client that knows all of them.
type cluster struct {
	conf      *config.Config
	firstPort int // the port of server 1; the other servers use the following ports
	processes []*process
	client    *client.Client
}

// process is one `oarlock node` process, with a client that talks only to that server.
type process struct {
	member     config.Member
	configPath string
	logPath    string
	cmd        *exec.Cmd
	exited     chan struct{}
	client     *client.Client
}

func (c *cluster) start(conf *config.Config, dir string) error {
	c.conf = conf
	var addresses []string
	for _, m := range conf.Members {
		addresses = append(addresses, m.Address)
		if _, err := c.startMember(m, dir); err != nil {
			return err
		}
	}
	var err error
	c.client, err = client.New(client.Options{Servers: addresses, Cluster: conf.Cluster, BackoffMax: 100 * time.Millisecond})
	return err
}

// startMember starts the process of one more member.
func (c *cluster) startMember(m config.Member, dir string) (*process, error) {
	direct, err := client.New(client.Options{Servers: []string{m.Address}, Cluster: c.conf.Cluster, Sessionless: true})
	if err != nil {
		return nil, err
	}
	p := &process{member: m, configPath: c.conf.Path(), client: direct, logPath: filepath.Join(dir, fmt.Sprintf("server-%d.log", m.ID))}
	c.processes = append(c.processes, p)
	return p, p.start()
}

// forgetProcess removes a process that has exited and will not be restarted.
func (c *cluster) forgetProcess(p *process) {
	_ = p.client.Close() // The client has no session, so an error does not matter.
	c.processes = slices.DeleteFunc(c.processes, func(o *process) bool { return o == p })
}

// address returns the address of a server, which need not be running yet.
func (c *cluster) address(id raft.ServerID) string {
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(c.firstPort+int(id)-1))
}

// stop kills every process that is still running.
func (c *cluster) stop() {
	if c.client != nil {
		_ = c.client.Close() // The demo is over, so an error does not matter.
	}
	for _, p := range c.processes {
		_ = p.client.Close()
		if p.cmd != nil {
			_ = p.kill() // The process may have exited already.
		}
	}
}

func (p *process) start() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	out, err := os.OpenFile(p.logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer out.Close() //nolint:errcheck // The child process has its own copy of the descriptor.
	cmd := exec.Command(self, "node", p.configPath, strconv.FormatUint(uint64(p.member.ID), 10))
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("starting server %d: %w", p.member.ID, err)
	}
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // The callers read ProcessState if the exit status matters.
		close(exited)
	}()
	p.cmd, p.exited = cmd, exited
	return nil
}

func (p *process) pid() int { return p.cmd.Process.Pid }

// kill sends SIGKILL and waits for the process to exit. The server gets no chance to flush anything.
func (p *process) kill() error {
	err := p.cmd.Process.Kill()
	if errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("server %d had already exited; see its log %s", p.member.ID, p.logPath)
	}
	if err != nil {
		return err
	}
	<-p.exited
	return nil
}

// terminate sends SIGTERM, like a supervisor, and waits for the process to exit.
func (p *process) terminate(ctx context.Context) error {
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		return fmt.Errorf("SIGTERM to server %d: %w", p.member.ID, err)
	}
	select {
	case <-p.exited:
	case <-ctx.Done():
		return fmt.Errorf("server %d did not exit: %w", p.member.ID, context.Cause(ctx))
	}
	if code := p.cmd.ProcessState.ExitCode(); code != 0 {
		return fmt.Errorf("server %d exited with status %d; see its log %s", p.member.ID, code, p.logPath)
	}
	return nil
}

// groupStatus returns the server's status of the default group.
func (p *process) groupStatus(ctx context.Context) (client.GroupStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	status, err := p.client.Status(ctx)
	if err != nil {
		return client.GroupStatus{}, err
	}
	for _, g := range status.Groups {
		if g.Group == raft.DefaultGroup {
			return g, nil
		}
	}
	return client.GroupStatus{}, fmt.Errorf("server %d has no group %d", p.member.ID, raft.DefaultGroup)
}

func (c *cluster) process(id raft.ServerID) *process {
	for _, p := range c.processes {
		if p.member.ID == id {
			return p
		}
	}
	return nil
}

func (c *cluster) otherProcess(id raft.ServerID) *process {
	for _, p := range c.processes {
		if p.member.ID != id {
			return p
		}
	}
	return nil
}

// leadership identifies a leader and its term.
type leadership struct {
	server raft.ServerID
	term   raft.Term
}

// awaitLeader waits until a server reports itself as leader in a term of at least termMin. It ignores the process `not`.
func (c *cluster) awaitLeader(ctx context.Context, termMin raft.Term, not *process) (leadership, error) {
	var found leadership
	err := poll(ctx, func() bool {
		for _, p := range c.processes {
			if p == not {
				continue
			}
			if g, err := p.groupStatus(ctx); err == nil && g.Role == raft.RoleLeader.String() && g.Term >= termMin {
				found = leadership{server: p.member.ID, term: g.Term}
				return true
			}
		}
		return false
	})
	return found, err
}

// awaitCaughtUp waits until a server has applied the entries that the leader had committed a moment earlier.
func (c *cluster) awaitCaughtUp(ctx context.Context, p *process) error {
	return poll(ctx, func() bool {
		leader, err := c.awaitLeader(ctx, 0, p)
		if err != nil {
			return false
		}
		at, err := c.process(leader.server).groupStatus(ctx)
		if err != nil {
			return false
		}
		// Writes continue, so the server only has to reach the commit index that was just read.
		for range 10 {
			g, err := p.groupStatus(ctx)
			if err == nil && g.Applied >= at.Commit {
				return true
			}
			if !clock.Sleep(ctx, 20*time.Millisecond) {
				return false
			}
		}
		return false
	})
}

// serverState summarizes one server's key-value store.
type serverState struct {
	server  raft.ServerID
	applied raft.Index
	keys    int
	hash    uint64
}

// collectStates waits until all servers have applied the same entries, and returns the hash of each server's state.
func (c *cluster) collectStates(ctx context.Context) ([]serverState, error) {
	var states []serverState
	err := poll(ctx, func() bool {
		states = states[:0]
		for _, p := range c.processes {
			before, err := p.groupStatus(ctx)
			if err != nil {
				return false
			}
			result, err := p.client.QueryLocal(ctx, kv.HashOf())
			if err != nil {
				return false
			}
			hash, keys, err := kv.DecodeHash(result)
			after, err2 := p.groupStatus(ctx)
			if errors.Join(err, err2) != nil || before.Applied != after.Applied || after.Applied != after.Commit {
				return false
			}
			states = append(states, serverState{server: p.member.ID, applied: after.Applied, keys: keys, hash: hash})
		}
		return !slices.ContainsFunc(states, func(s serverState) bool { return s.applied != states[0].applied })
	})
	return states, err
}

// poll calls ok repeatedly until it returns true or ctx is done.
func poll(ctx context.Context, ok func() bool) error {
	for !ok() {
		if !clock.Sleep(ctx, 10*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// findFreePorts finds n consecutive unused ports. They are below the ephemeral range, because an outgoing connection
// could otherwise take the port of a stopped server. Another process may still take a port first; the server then
// reports that, and the demo fails.
func findFreePorts(n int) (first int, err error) {
	const low, high = 10_000, 30_000
	for range 50 {
		first = low + rand.IntN(high-low-n)
		held, taken := listenOnRange(first, n)
		for _, h := range held {
			if err := h.Close(); err != nil {
				return 0, err
			}
		}
		if taken == nil {
			return first, nil
		}
		err = taken
	}
	return 0, fmt.Errorf("cannot find %d consecutive free ports on 127.0.0.1: %w", n, err)
}

func listenOnRange(first, n int) (held []net.Listener, err error) {
	for port := first; port < first+n; port++ {
		l, err := net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port))
		if err != nil {
			return held, err
		}
		held = append(held, l)
	}
	return held, nil
}
