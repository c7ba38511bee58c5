package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/config"
)

// The systems of the groups benchmark.
const (
	groupsOarlock    = "oarlock"
	groupsDragonboat = "dragonboat"
	groupsQuiesce    = "dragonboat-quiesce"
)

const (
	// rivalGroupsMax is the largest number of groups with which dragonboat is measured. More groups need several gigabytes
	// per server.
	rivalGroupsMax = 1000
	// groupsRestEach is added to groupsRest for each group, because oarlock's groups run their state checks one after
	// another after the last write.
	groupsRestEach = 10 * time.Millisecond
	// groupsRetryPause is the delay before retrying the groups that have not responded.
	groupsRetryPause = 200 * time.Millisecond
)

// groupsRest is how long each system needs to become idle. oarlock checks its state once after the last write, and
// dragonboat quiesces after twenty election timeouts.
var groupsRest = map[string]time.Duration{groupsOarlock: 8 * time.Second, groupsDragonboat: 2 * time.Second, groupsQuiesce: 23 * time.Second}

var errGroupsTimeout = errors.New("some groups have not answered")

func groupsBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	counts := f.String("groups", "100,1000,10000", "numbers of groups, separated by commas")
	systems := f.String("systems", groupsOarlock+","+groupsDragonboat+","+groupsQuiesce, "systems, separated by commas")
	during := f.Duration("during", 3*time.Second, "duration of each measurement of idle time or writes")
	timeout := f.Duration("timeout", time.Minute, "time after which groups that do not answer end a step")
	return func(e *environment) (report, error) {
		var rows [][]string
		for text := range strings.SplitSeq(*counts, ",") {
			count, err := strconv.Atoi(text)
			if err != nil || count < 1 {
				return report{}, fmt.Errorf("-groups: %q is not a positive number", text)
			}
			for system := range strings.SplitSeq(*systems, ",") {
				if groupsRest[system] == 0 {
					return report{}, fmt.Errorf("-systems: unknown system %q (-h lists them)", system)
				}
				if system != groupsOarlock && count > rivalGroupsMax {
					continue
				}
				rest := groupsRest[system] + time.Duration(count)*groupsRestEach
				t := &groupsTrial{env: e, system: system, count: count, rest: rest, during: *during, timeout: *timeout}
				if err := t.run(); err != nil {
					return report{}, fmt.Errorf("%s with %d groups: %w", system, count, err)
				}
				rows = append(rows, t.row)
			}
		}
		columns := []string{"system", "groups", "leaders", "idle", "memory per group", "failover", "idle, one down", "restart", "all restart", "writes/s"}
		return report{text: textTable(columns, rows, 1), markdown: markdownTable(columns, rows, 1)}, nil
	}
}

// groupsTrial measures one system with one number of groups.
type groupsTrial struct {
	env                   *environment
	system                string
	count                 int
	rest, during, timeout time.Duration

	dir     string
	servers []*groupsServer // the running servers
	row     []string
}

type groupsServer struct {
	id      int
	process *exec.Cmd
	in      *json.Encoder
	out     *json.Decoder
}

func (t *groupsTrial) run() (err error) {
	if t.dir, err = os.MkdirTemp(t.env.dir, "oarlock-bench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.kill(len(t.servers)), os.RemoveAll(t.dir)) }()
	if _, err := newConfig(t.dir, func(*config.Config) {}); err != nil {
		return err
	}
	c, err := config.Load(filepath.Join(t.dir, "cluster.toml"))
	if err != nil {
		return err
	}
	for _, m := range c.Members {
		if t.system == groupsOarlock {
			err = errors.Join(err, c.Format(m.ID))
		}
	}
	t.row = []string{t.system, strconv.Itoa(t.count)}
	for _, step := range []func() error{t.create, t.failOver, t.restartOne, t.restartAll, t.measureWrites} {
		if err == nil {
			err = step()
			t.env.logf("  %s\n", strings.Join(t.row, ", "))
		}
	}
	return err
}

// create opens the groups, writes to each, and measures CPU and memory use once they are idle.
func (t *groupsTrial) create() error {
	if err := t.start(1, 2, 3); err != nil {
		return err
	}
	empty, err := askServers(t.servers, groupsRequest{Inspect: true})
	if err != nil {
		return err
	}
	if err := t.openAndUse(t.servers, false); err != nil {
		return err
	}
	idle, err := t.measureIdle()
	if err != nil {
		return err
	}
	full, err := askServers(t.servers, groupsRequest{Inspect: true})
	var leaders []string
	var memory int64
	for k, r := range full {
		leaders, memory = append(leaders, strconv.Itoa(r.Leads)), max(memory, r.Memory-empty[k].Memory)
	}
	t.row = append(t.row, strings.Join(leaders, " "), idle, fmt.Sprintf("%.0f KiB", float64(memory)/float64(t.count)/1024))
	return err
}

// measureIdle returns the share of a core that the busiest server uses while the groups are idle.
func (t *groupsTrial) measureIdle() (string, error) {
	time.Sleep(t.rest)
	began := time.Now()
	before, err := askServers(t.servers, groupsRequest{})
	if err != nil {
		return "", err
	}
	time.Sleep(t.during)
	after, err := askServers(t.servers, groupsRequest{})
	var used time.Duration
	for k := range after {
		used = max(used, after[k].CPU-before[k].CPU)
	}
	return fmt.Sprintf("%.1f%%", 100*float64(used)/float64(time.Since(began))), err
}

func (t *groupsTrial) measureWrites() error {
	responses, err := askServers(t.servers, groupsRequest{Load: t.during})
	var writes int64
	for _, r := range responses {
		writes += r.Writes
	}
	t.row = append(t.row, fmt.Sprintf("%.0f", float64(writes)/t.during.Seconds()))
	return err
}

// failOver kills a server while the groups are idle. It measures the time until every group accepts a write, and then the
// idle CPU use.
func (t *groupsTrial) failOver() error {
	if err := t.timed(func() error { return errors.Join(t.kill(1), t.useAll(t.servers, false)) }); err != nil {
		return err
	}
	idle, err := t.measureIdle()
	t.row = append(t.row, idle)
	return err
}

func (t *groupsTrial) restartOne() error {
	return t.timed(func() error {
		if err := t.start(3); err != nil {
			return err
		}
		return t.openAndUse(t.servers[2:], true)
	})
}

func (t *groupsTrial) restartAll() error {
	if err := t.kill(3); err != nil {
		return err
	}
	return t.timed(func() error {
		if err := t.start(1, 2, 3); err != nil {
			return err
		}
		return t.openAndUse(t.servers, false)
	})
}

// timed runs a step and adds its duration to the row. A timeout is recorded in the row instead of being returned as an error.
func (t *groupsTrial) timed(step func() error) error {
	began := time.Now()
	err := step()
	if errors.Is(err, errGroupsTimeout) {
		t.row = append(t.row, fmt.Sprintf("over %.0f s", t.timeout.Seconds()))
		return nil
	}
	t.row = append(t.row, fmt.Sprintf("%.1f s", time.Since(began).Seconds()))
	return err
}

func (t *groupsTrial) openAndUse(servers []*groupsServer, read bool) error {
	if _, err := askServers(servers, groupsRequest{Open: true}); err != nil {
		return err
	}
	return t.useAll(servers, read)
}

// useAll returns when each group has executed a command, or answered a read, on one of the servers.
func (t *groupsTrial) useAll(servers []*groupsServer, read bool) error {
	left, done := make([]uint64, t.count), make([]bool, t.count+1)
	for k := range left {
		left[k] = uint64(k + 1)
	}
	for end := time.Now().Add(t.timeout); time.Now().Before(end); time.Sleep(groupsRetryPause) {
		request := groupsRequest{Write: left}
		if read {
			request = groupsRequest{Read: left}
		}
		responses, err := askServers(servers, request)
		if err != nil {
			return err
		}
		for _, r := range responses {
			for _, g := range r.Done {
				done[g] = true
			}
		}
		if left = slices.DeleteFunc(left, func(g uint64) bool { return done[g] }); len(left) == 0 {
			return nil
		}
	}
	return fmt.Errorf("%w within %v: %d are left", errGroupsTimeout, t.timeout, len(left))
}

// askServers sends a request to all servers at once.
func askServers(servers []*groupsServer, request groupsRequest) ([]groupsResponse, error) {
	responses, errs := make([]groupsResponse, len(servers)), make([]error, len(servers))
	var all sync.WaitGroup
	for k, s := range servers {
		all.Go(func() {
			if err := errors.Join(s.in.Encode(request), s.out.Decode(&responses[k])); err != nil {
				errs[k] = fmt.Errorf("server %d: %w", s.id, err)
			}
		})
	}
	all.Wait()
	return responses, errors.Join(errs...)
}

func (t *groupsTrial) start(ids ...int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	for _, id := range ids {
		process := exec.Command(self, groupsCommand, t.system, t.dir, strconv.Itoa(id), strconv.Itoa(t.count))
		process.Stderr = os.Stderr
		in, inErr := process.StdinPipe()
		out, outErr := process.StdoutPipe()
		if err := errors.Join(inErr, outErr); err != nil {
			return err
		}
		if err := process.Start(); err != nil {
			return err
		}
		t.servers = append(t.servers, &groupsServer{id: id, process: process, in: json.NewEncoder(in), out: json.NewDecoder(out)})
	}
	return nil
}

// kill ends the last n servers that were started.
func (t *groupsTrial) kill(n int) (err error) {
	keep := len(t.servers) - n
	for _, s := range t.servers[keep:] {
		err = errors.Join(err, s.process.Process.Kill())
	}
	for _, s := range t.servers[keep:] {
		_ = s.process.Wait() // Wait only reports that the process was killed.
	}
	t.servers = t.servers[:keep]
	return err
}
