package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/statemachine"
)

// checksBenchmark measures what the state checks cost a cluster with a large state.
func checksBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	state := f.Int("state", 100, "size of the state, in MiB")
	rounds := f.Int("rounds", 5, "number of runs with checks, and without")
	seconds := f.Float64("seconds", 11, "duration of each run, in seconds")
	return func(e *environment) (report, error) {
		if *state < 1 || *rounds < 1 || *seconds <= 0 {
			return report{}, fmt.Errorf("-state (%d), -rounds (%d) and -seconds (%g) must be positive", *state, *rounds, *seconds)
		}
		return checksTrial{env: e, stateBytes: *state << 20, rounds: *rounds, during: time.Duration(*seconds * float64(time.Second))}.run()
	}
}

type checksTrial struct {
	env                *environment
	stateBytes, rounds int
	during             time.Duration
}

// checksSide collects the runs with checks, or those without.
type checksSide struct {
	name             string
	off              bool
	rates            []float64
	hashes           int64 // calls of StateHash on the leader
	hashing, elapsed time.Duration
}

func (s *checksSide) configure(c *config.Config) {
	if s.off {
		c.Checks.Interval = 0
	}
}

// run alternates between the sides. Every run has a cluster of its own: a waiting cluster would make its last check
// while the other side is measured.
func (t checksTrial) run() (report, error) {
	on, off := &checksSide{name: "checks on"}, &checksSide{name: "checks off", off: true}
	sides := []*checksSide{on, off}
	for round := range t.rounds {
		for i := range sides {
			side := sides[(i+round)%len(sides)]
			if err := t.measure(side); err != nil {
				return report{}, fmt.Errorf("%s: %w", side.name, err)
			}
			t.env.logf("  round %d/%d  %-10s %12s/s\n", round+1, t.rounds, side.name, formatCount(side.rates[round]))
		}
	}
	if on.hashes == 0 {
		return report{}, errors.New("no state check was made during the runs: raise -seconds")
	}
	var rows [][]string
	for _, s := range sides {
		rows = append(rows, []string{
			s.name, formatCount(median(s.rates)), formatCount(slices.Min(s.rates)), formatCount(slices.Max(s.rates)),
			fmt.Sprintf("%.3f", median(s.rates)/median(off.rates)), fmt.Sprint(s.hashes),
			fmt.Sprintf("%.2f%%", 100*s.hashing.Seconds()/s.elapsed.Seconds()),
		})
	}
	columns := []string{"state of " + formatWholeMiB(float64(t.stateBytes)), "writes/s", "slowest run", "fastest run", "÷ off", "hashes", "time hashing"}
	return report{text: textTable(columns, rows, 1), markdown: markdownTable(columns, rows, 1)}, nil
}

func (t checksTrial) measure(side *checksSide) (err error) {
	dir, err := os.MkdirTemp(t.env.dir, "oarlock-bench-")
	if err != nil {
		return err
	}
	s := &oarlockSystem{}
	defer func() {
		err = errors.Join(err, s.Close(), os.RemoveAll(dir))
		debug.FreeOSMemory()
	}()
	if s.config, err = newConfig(dir, side.configure); err != nil {
		return err
	}
	machines := make(map[*config.Server]*tableMachine)
	for _, m := range s.config.Members {
		if err := s.config.Format(m.ID); err != nil {
			return err
		}
		machine := &tableMachine{rows: bytes.Repeat([]byte{1}, t.stateBytes)}
		opened, err := s.config.OpenServer(m.ID, machine, nil)
		if err != nil {
			return err
		}
		s.servers, machines[opened] = append(s.servers, opened), machine
	}
	if err := s.findLeader(); err != nil {
		return err
	}
	leader := machines[s.leader.Load()]
	hashes, hashing := leader.hashes.Load(), leader.hashingNanos.Load()
	stats, err := runClients(load{Bytes: tableRowBytes, Clients: 256}, t.during, s.Propose)
	if err != nil {
		return err
	}
	side.rates = append(side.rates, float64(stats.answered)/stats.took.Seconds())
	side.hashes += leader.hashes.Load() - hashes
	side.hashing += time.Duration(leader.hashingNanos.Load() - hashing)
	side.elapsed += stats.took
	return nil
}

const tableRowBytes = 128

// tableMachine overwrites one row of a large table for each command. Its StateHash reads the whole table, as that of a
// machine does that keeps no running hash.
type tableMachine struct {
	rows                 []byte
	hashes, hashingNanos atomic.Int64
}

func (m *tableMachine) Apply(e statemachine.Entry) []byte {
	row := e.Index * 7919 % uint64(len(m.rows)/tableRowBytes)
	copy(m.rows[row*tableRowBytes:][:tableRowBytes], e.Command)
	return binary.BigEndian.AppendUint64(nil, row)
}

func (m *tableMachine) StateHash() uint64 {
	began := time.Now()
	hash := crc32.ChecksumIEEE(m.rows)
	m.hashes.Add(1)
	m.hashingNanos.Add(int64(time.Since(began)))
	return uint64(hash)
}

func (m *tableMachine) Query([]byte) ([]byte, error) { return nil, nil }

func (m *tableMachine) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(bytes.Clone(m.rows)), nil
}

func (m *tableMachine) Restore(r io.Reader) error {
	_, err := io.ReadFull(r, m.rows)
	return err
}
