package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"strconv"
	"sync/atomic"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/statemachine"
)

// tableCommand is the hidden subcommand that runs one cluster of the checks benchmark.
const tableCommand = "table-cluster"

// runTableCluster runs three servers and their clients in time slices that the parent process controls.
func runTableCluster(args []string) error {
	if len(args) != 3 {
		return fmt.Errorf("usage: %s DIRECTORY BYTES on|off", tableCommand)
	}
	stateBytes, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	s, leader, err := openTableCluster(args[0], stateBytes, args[2] == "on")
	if err != nil {
		return err
	}
	return serveTurns(s, &leader.hashes, nil)
}

// openTableCluster starts three servers, which run until the process ends, and returns the leader's state machine.
func openTableCluster(dir string, stateBytes int, checks bool) (*oarlockSystem, *tableMachine, error) {
	c, err := newConfig(dir, func(c *config.Config) {
		c.Checks.Interval *= 2 // Double it: the cluster is paused half of the time, but its clock is not.
		if !checks {
			c.Checks.Interval = 0
		}
		c.Timing.ElectionTimeoutMin, c.Timing.ElectionTimeoutMax = turnElectionTimeout, 2*turnElectionTimeout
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

// tableMachine overwrites one row of a large table for each command. Its StateHash reads the whole table, to model a
// state machine without an incremental hash.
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
