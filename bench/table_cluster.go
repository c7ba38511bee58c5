package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/statemachine"
)

// tableCommand is the hidden subcommand that runs one cluster of the checks benchmark.
const tableCommand = "table-cluster"

const tableClients = 256

// tableCounts is what a cluster has done since its clients started.
type tableCounts struct {
	Writes int64
	Hashes int64 // calls of StateHash on the leader
}

// runTableCluster runs three servers and their clients. It prints empty counts when it is ready, starts the clients at
// the first line of its input, and prints their counts at the second. It runs until its input ends.
func runTableCluster(args []string) error {
	if len(args) != 3 {
		return fmt.Errorf("usage: %s DIRECTORY BYTES CHECKS", tableCommand)
	}
	stateBytes, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	s, leader, err := openTableCluster(args[0], stateBytes, args[2] == "true")
	if err != nil {
		return err
	}
	input, output := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	if err := output.Encode(tableCounts{}); err != nil || !input.Scan() {
		return err
	}
	var writes atomic.Int64
	hashes, ended := leader.hashes.Load(), make(chan error, 2)
	go func() {
		_, err := runClients(load{Bytes: tableRowBytes, Clients: tableClients}, 24*time.Hour, func(command []byte) error {
			defer writes.Add(1)
			return s.Propose(command)
		})
		ended <- err
	}()
	go func() {
		var err error
		for err == nil && input.Scan() {
			err = output.Encode(tableCounts{Writes: writes.Load(), Hashes: leader.hashes.Load() - hashes})
		}
		ended <- errors.Join(err, input.Err())
	}()
	return <-ended
}

// openTableCluster starts three servers, which run until the process ends, and returns the leader's state machine.
func openTableCluster(dir string, stateBytes int, checks bool) (*oarlockSystem, *tableMachine, error) {
	c, err := newConfig(dir, func(c *config.Config) {
		c.Checks.Interval *= 2 // The cluster runs half of the time, but its timers run all the time.
		if !checks {
			c.Checks.Interval = 0
		}
		// The pauses between the cluster's turns must not cause elections.
		c.Timing.ElectionTimeoutMin, c.Timing.ElectionTimeoutMax = time.Second, 2*time.Second
	})
	if err != nil {
		return nil, nil, err
	}
	s, machines := &oarlockSystem{config: c}, make(map[*config.Server]*tableMachine)
	for _, m := range c.Members {
		if err := c.Format(m.ID); err != nil {
			return nil, nil, err
		}
		machine := &tableMachine{rows: bytes.Repeat([]byte{1}, stateBytes)}
		opened, err := c.OpenServer(m.ID, machine, nil)
		if err != nil {
			return nil, nil, err
		}
		s.servers, machines[opened] = append(s.servers, opened), machine
	}
	if err := s.findLeader(); err != nil {
		return nil, nil, err
	}
	return s, machines[s.leader.Load()], nil
}

const tableRowBytes = 128

// tableMachine overwrites one row of a large table for each command. Its StateHash reads the whole table, as that of a
// machine does that keeps no running hash.
type tableMachine struct {
	rows   []byte
	hashes atomic.Int64
}

func (m *tableMachine) Apply(e statemachine.Entry) []byte {
	row := e.Index * 7919 % uint64(len(m.rows)/tableRowBytes)
	copy(m.rows[row*tableRowBytes:][:tableRowBytes], e.Command)
	return binary.BigEndian.AppendUint64(nil, row)
}

func (m *tableMachine) StateHash() uint64 {
	m.hashes.Add(1)
	return uint64(crc32.ChecksumIEEE(m.rows))
}

func (m *tableMachine) Query([]byte) ([]byte, error) { return nil, nil }

func (m *tableMachine) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(bytes.Clone(m.rows)), nil
}

func (m *tableMachine) Restore(r io.Reader) error {
	_, err := io.ReadFull(r, m.rows)
	return err
}
