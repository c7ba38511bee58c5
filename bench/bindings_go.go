package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// counterCommand is the subcommand that runs the Go counter of the bindings benchmark. It matches bindings/counter.c.
const counterCommand = "counter"

// counterMachine is a state machine that adds up its commands.
type counterMachine struct{ value uint64 }

func (c *counterMachine) Apply(e statemachine.Entry) []byte {
	c.value += binary.LittleEndian.Uint64(e.Command)
	return binary.LittleEndian.AppendUint64(nil, c.value)
}

func (c *counterMachine) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	for i := range entries {
		results[i] = c.Apply(entries[i])
	}
}

func (c *counterMachine) Query([]byte) ([]byte, error) {
	return binary.LittleEndian.AppendUint64(nil, c.value), nil
}

func (c *counterMachine) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(binary.LittleEndian.AppendUint64(nil, c.value)), nil
}

func (c *counterMachine) Restore(r io.Reader) error {
	return binary.Read(r, binary.LittleEndian, &c.value)
}

// counterCluster holds the three servers of the Go counter and the state of their clients.
type counterCluster struct {
	servers  []*config.Server
	leader   atomic.Pointer[config.Server]
	stopping atomic.Bool
	answered atomic.Uint64
	running  sync.WaitGroup
}

func runCounter(args []string) error {
	if len(args) < 1 {
		return errors.New("this subcommand is internal; run the bindings benchmark instead")
	}
	conf, err := config.Load(args[0])
	if err != nil {
		return err
	}
	c := &counterCluster{}
	for _, m := range conf.Members {
		if err := conf.Format(m.ID); err != nil {
			return err
		}
		s, err := conf.OpenServer(m.ID, &counterMachine{}, nil)
		if err != nil {
			return err
		}
		c.servers = append(c.servers, s)
	}
	c.findLeader()
	fmt.Println("ready")
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var seconds float64
		var clients int
		var way string
		if _, err := fmt.Sscanf(lines.Text(), "run %f %d %s", &seconds, &clients, &way); err != nil {
			return err
		}
		c.run(time.Duration(seconds*float64(time.Second)), clients, way == "async")
	}
	err = lines.Err()
	for _, s := range c.servers {
		err = errors.Join(err, s.Close())
	}
	return err
}

func (c *counterCluster) findLeader() {
	for {
		for _, s := range c.servers {
			if st, ok := s.GroupStatus(raft.DefaultGroup); ok && st.Role == raft.RoleLeader {
				c.leader.Store(s)
				return
			}
		}
		time.Sleep(2 * time.Millisecond)
	}
}

var incrementCommand = binary.LittleEndian.AppendUint64(nil, 1)

func (c *counterCluster) run(turn time.Duration, clients int, async bool) {
	c.findLeader()
	c.stopping.Store(false)
	c.answered.Store(0)
	begin := time.Now()
	for range clients {
		if async {
			c.running.Add(1)
			c.submit()
			continue
		}
		c.running.Go(c.runBlockingClient)
	}
	time.Sleep(turn)
	c.stopping.Store(true)
	c.running.Wait()
	fmt.Printf("%d %.6f\n", c.answered.Load(), time.Since(begin).Seconds())
}

func (c *counterCluster) runBlockingClient() {
	var mine uint64
	for !c.stopping.Load() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		_, err := c.leader.Load().Propose(ctx, raft.DefaultGroup, incrementCommand)
		cancel()
		if err != nil {
			c.findLeader()
			continue
		}
		mine++
	}
	c.answered.Add(mine)
}

func (c *counterCluster) submit() {
	c.leader.Load().Submit(server.Proposal{Group: raft.DefaultGroup, Kind: raft.KindCommand, Command: incrementCommand}, c)
}

// Complete implements server.Completion.
func (c *counterCluster) Complete(_ []byte, err error) {
	if err == nil {
		c.answered.Add(1)
	}
	if err != nil || c.stopping.Load() {
		c.running.Done()
		return
	}
	c.submit()
}
