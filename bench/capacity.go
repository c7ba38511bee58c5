package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
)

// capacityCommand is the subcommand that runs one server of the capacity benchmark. For each line of its input, the
// server prints how many commands it has executed.
const capacityCommand = "capacity-server"

const (
	capacityKind     = "slow"
	capacityReplicas = 3
	capacityCost     = time.Millisecond
	capacityCallers  = 64 // concurrent callers per server
	capacityTimeout  = 2 * time.Minute
)

// capacityBenchmark measures whether throughput grows with the number of servers. The state machine sleeps instead of
// computing, so that each process behaves as if it had a dedicated CPU.
func capacityBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	shards := f.Int("shards", 96, "number of shards")
	rounds := f.Int("rounds", 5, "number of turns of each cluster")
	during := f.Duration("during", 5*time.Second, "duration of the writes in each turn")
	return func(e *environment) (report, error) {
		if *rounds < 1 || *during <= 0 {
			return report{}, fmt.Errorf("-rounds (%d) and -during (%s) must be positive", *rounds, *during)
		}
		rows, err := measureCapacity(e, *shards, *rounds, *during)
		columns := []string{"servers", "shards", "commands/s", "slowest turn", "fastest turn", "compared with 3 servers"}
		return report{text: textTable(columns, rows, 0), markdown: markdownTable(columns, rows, 0)}, err
	}
}

func measureCapacity(e *environment, shards, rounds int, during time.Duration) (rows [][]string, err error) {
	dir, err := os.MkdirTemp(e.dir, "oarlock-bench-")
	if err != nil {
		return nil, err
	}
	clusters := []*capacityCluster{{size: 3}, {size: 6}}
	defer func() { err = errors.Join(err, clusters[0].close(), clusters[1].close(), os.RemoveAll(dir)) }()
	for _, c := range clusters {
		if err := c.start(filepath.Join(dir, strconv.Itoa(c.size)), shards); err != nil {
			return nil, fmt.Errorf("start %d servers: %w", c.size, err)
		}
	}
	for round := range rounds + 1 {
		for _, c := range clusters {
			rate, err := c.takeTurn(during)
			if err != nil {
				return nil, fmt.Errorf("%d servers: %w", c.size, err)
			}
			if round > 0 { // Discard the first round, which opens the connections and sessions.
				c.rates = append(c.rates, rate)
				e.logf("  round %d/%d  %d servers  %s/s\n", round, rounds, c.size, formatCount(rate))
			}
		}
	}
	for _, c := range clusters {
		rows = append(rows, []string{
			strconv.Itoa(c.size), strconv.Itoa(shards), formatCount(median(c.rates)), formatCount(slices.Min(c.rates)),
			formatCount(slices.Max(c.rates)), fmt.Sprintf("%.2f", median(c.rates)/median(clusters[0].rates)),
		})
	}
	return rows, nil
}

// capacityCluster is a cluster of processes, with one client.
type capacityCluster struct {
	size    int
	servers []capacityServer
	client  *client.Client
	set     *client.Shards
	written atomic.Int64 // the total number of commands sent; also gives each command a unique key
	rates   []float64
}

type capacityServer struct {
	process *exec.Cmd
	in      io.WriteCloser
	out     *json.Decoder
}

func (c *capacityCluster) start(dir string, shards int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	addresses, err := freeAddresses(c.size)
	if err != nil {
		return err
	}
	for id := 1; id <= c.size; id++ {
		s := capacityServer{process: exec.Command(self, append([]string{capacityCommand, dir, strconv.Itoa(id)}, addresses...)...)}
		s.process.Stderr = os.Stderr
		in, inErr := s.process.StdinPipe()
		out, outErr := s.process.StdoutPipe()
		if err := errors.Join(inErr, outErr); err != nil {
			return err
		}
		if err := s.process.Start(); err != nil {
			return err
		}
		s.in, s.out = in, json.NewDecoder(out)
		c.servers = append(c.servers, s)
	}
	if _, err := c.executed(); err != nil {
		return err
	}
	if c.client, err = client.New(client.Options{Servers: addresses}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), capacityTimeout)
	defer cancel()
	if c.set, err = c.client.CreateShards(ctx, "bench", client.ShardOptions{Kind: capacityKind, Count: shards, Replicas: capacityReplicas}); err != nil {
		return err
	}
	return c.client.Balance(ctx, client.BalanceOptions{})
}

// takeTurn writes for a while, and returns the commands per second. The measurement ends only when every replica has
// executed every command, because followers that fall behind would make the cluster look faster than it is.
func (c *capacityCluster) takeTurn(during time.Duration) (rate float64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), during+capacityTimeout)
	defer cancel()
	began, before := time.Now(), c.written.Load()
	failed := make([]error, capacityCallers*c.size)
	var callers sync.WaitGroup
	for i := range failed {
		callers.Go(func() {
			for first := true; failed[i] == nil && (first || time.Since(began) < during); first = false {
				key := strconv.FormatInt(c.written.Add(1), 10)
				_, failed[i] = c.set.For(key).Propose(ctx, []byte(key))
			}
		})
	}
	callers.Wait()
	if i := slices.IndexFunc(failed, func(err error) bool { return err != nil }); i >= 0 {
		return 0, failed[i]
	}
	for want := capacityReplicas * c.written.Load(); ; time.Sleep(5 * time.Millisecond) {
		switch executed, err := c.executed(); {
		case err != nil:
			return 0, err
		case executed == want:
			return float64(c.written.Load()-before) / time.Since(began).Seconds(), nil
		case executed > want || ctx.Err() != nil:
			return 0, fmt.Errorf("the replicas have executed %d commands instead of %d", executed, want)
		}
	}
}

// executed returns the number of commands that all replicas together have executed.
func (c *capacityCluster) executed() (sum int64, err error) {
	for i, s := range c.servers {
		var count int64
		if _, err = fmt.Fprintln(s.in); err == nil {
			err = s.out.Decode(&count)
		}
		if err != nil {
			return 0, fmt.Errorf("server %d: %w", i+1, err)
		}
		sum += count
	}
	return sum, nil
}

func (c *capacityCluster) close() (err error) {
	if c.client != nil {
		err = c.client.Close()
	}
	for _, s := range c.servers {
		err = errors.Join(err, s.in.Close())
	}
	for _, s := range c.servers {
		err = errors.Join(err, s.process.Wait())
	}
	return err
}

// processor simulates a server's single CPU core. All shards of the process share it.
type processor struct {
	sync.Mutex
	freeAt   time.Time // when the latest command was due to end
	executed atomic.Int64
}

// occupy simulates executing one command: it holds the lock and sleeps for capacityCost. Sleeps overshoot, especially on a busy
// machine. To keep that error from adding up, a queued command's time counts from the scheduled end of the previous command.
func (p *processor) occupy() {
	arrived := time.Now()
	p.Lock()
	defer p.Unlock()
	if p.freeAt.Before(arrived) {
		p.freeAt = arrived
	}
	p.freeAt = p.freeAt.Add(capacityCost)
	time.Sleep(time.Until(p.freeAt))
	p.executed.Add(1)
}

// slowCounter counts its commands, and occupies the processor for each.
type slowCounter struct {
	count     uint64
	processor *processor
}

func (c *slowCounter) Apply(oarlock.Entry) []byte {
	c.processor.occupy()
	c.count++
	return nil
}

func (c *slowCounter) Query([]byte) ([]byte, error) { return strconv.AppendUint(nil, c.count, 10), nil }

func (c *slowCounter) Snapshot() (oarlock.Snapshot, error) {
	return oarlock.Encoded(strconv.AppendUint(nil, c.count, 10)), nil
}

func (c *slowCounter) Restore(r io.Reader) error {
	_, err := fmt.Fscan(r, &c.count)
	return err
}

// runCapacityServer runs a server until its input ends. It uses only the root package, with default settings.
func runCapacityServer(args []string) error {
	if len(args) < 3 {
		return fmt.Errorf("usage: %s DIR ID ADDRESS [ADDRESS...]", capacityCommand)
	}
	var members []oarlock.Member
	for i, address := range args[2:] {
		members = append(members, oarlock.Member{ID: oarlock.ServerID(i + 1), Address: address})
	}
	id, err := strconv.Atoi(args[1])
	if err != nil || id < 1 || id > len(members) {
		return fmt.Errorf("the id %q is not a number from 1 to %d", args[1], len(members))
	}
	core := new(processor)
	node, err := oarlock.Create(oarlock.Options{
		Cluster: args[0], ID: members[id-1].ID, Dir: filepath.Join(args[0], args[1]), Address: members[id-1].Address,
		Machine: &slowCounter{processor: core}, Logger: slog.New(slog.DiscardHandler),
		Kinds: map[string]oarlock.Kind{capacityKind: {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) {
			return &slowCounter{processor: core}, nil
		}}},
	}, members...)
	if err != nil {
		return err
	}
	in := bufio.NewScanner(os.Stdin)
	for err == nil && in.Scan() {
		_, err = fmt.Println(core.executed.Load())
	}
	return errors.Join(err, in.Err(), node.Close())
}
