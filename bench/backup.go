package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// backupBenchmark measures backups under load, and a restore.
func backupBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	state := f.Int64("state", 2048, "size of the state, in MiB")
	limits := f.String("rates", "", "comma-separated rate limits for further backups, in MiB per second")
	return func(e *environment) (_ report, err error) {
		variants := []backupVariant{
			{name: "default backup"},
			{name: "backup with --full-speed", options: client.BackupOptions{FullSpeed: true}},
		}
		if *limits != "" {
			rates, err := parseNumbers("-rates", *limits, 1)
			if err != nil {
				return report{}, err
			}
			for _, rate := range rates {
				options := client.BackupOptions{BytesPerSecondMax: int64(rate) << 20}
				variants = append(variants, backupVariant{name: fmt.Sprintf("backup with --max-rate %d", rate), options: options})
			}
		}
		if *state < 1 {
			return report{}, fmt.Errorf("-state (%d) must be positive", *state)
		}
		t := &backupTrial{stateBytes: *state << 20}
		if t.dir, err = os.MkdirTemp(e.dir, "oarlock-bench-"); err != nil {
			return report{}, err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(t.dir)) }()
		for _, v := range variants {
			if err := t.backUpUnderLoad(v); err != nil {
				return report{}, err
			}
			e.logf("  %s\n", strings.Join(t.rows[len(t.rows)-1], "  "))
		}
		if err := t.backUpIdle(); err != nil {
			return report{}, err
		}
		if err := t.restore(); err != nil {
			return report{}, err
		}
		columns := []string{"state of " + formatWholeMiB(float64(t.stateBytes)), "time", "extra memory", "writes/s", "without a backup", "ratio"}
		return report{text: textTable(columns, t.rows, 1), markdown: markdownTable(columns, t.rows, 1)}, nil
	}
}

type backupVariant struct {
	name    string
	options client.BackupOptions
}

type backupTrial struct {
	dir            string
	stateBytes     int64
	executedBefore uint64 // number of commands that were executed before the latest backup began
	rows           [][]string
}

func (t *backupTrial) file() string { return filepath.Join(t.dir, "backup") }

// backupCommand is the hidden subcommand that runs one cluster of the backup benchmark.
const backupCommand = "backup-cluster"

// noBackup is the argument of backupCommand for the cluster that takes no backup.
const noBackup = "none"

// backUpUnderLoad compares a cluster that takes a backup with one that does not. They run in alternating time slices.
func (t *backupTrial) backUpUnderLoad(v backupVariant) error {
	size, speed := strconv.FormatInt(t.stateBytes, 10), strconv.FormatInt(v.options.BytesPerSecondMax, 10)
	if v.options.FullSpeed {
		speed = "full"
	}
	with := &turnProcess{command: backupCommand, args: []string{size, speed}}
	without := &turnProcess{command: backupCommand, args: []string{size, noBackup}}
	if err := runInTurns(t.dir, func() bool { return with.counts.Ended }, with, without); err != nil {
		return err
	}
	t.addRow(v.name, cost{took: with.ran, memory: with.counts.Memory},
		formatCount(with.rate()), formatCount(without.rate()), fmt.Sprintf("%.2f", with.rate()/without.rate()))
	return nil
}

// runBackupCluster runs three servers and their clients in time slices that the parent process controls. The SPEED
// argument is noBackup, "full", or a rate limit.
func runBackupCluster(args []string) error {
	if len(args) != 3 {
		return fmt.Errorf("usage: %s DIRECTORY BYTES SPEED", backupCommand)
	}
	t, speed := &backupTrial{dir: args[0]}, args[2]
	var err error
	if t.stateBytes, err = strconv.ParseInt(args[1], 10, 64); err != nil {
		return err
	}
	s, err := t.startCluster()
	if err != nil {
		return err
	}
	if speed == noBackup {
		return serveTurns(s, new(atomic.Int64), nil)
	}
	o := client.BackupOptions{FullSpeed: speed == "full"}
	if !o.FullSpeed {
		if o.BytesPerSecondMax, err = strconv.ParseInt(speed, 10, 64); err != nil {
			return err
		}
		o.BytesPerSecondMax = (o.BytesPerSecondMax + 1) / 2 // Halve the limit: the cluster is paused half of the time, but its clock is not.
	}
	return serveTurns(s, new(atomic.Int64), func() error { return t.writeBackup(s.config, o) })
}

func (t *backupTrial) startCluster() (*oarlockSystem, error) {
	options := rivals.Options{StateBytes: t.stateBytes, KeepLog: true, Election: turnElectionTimeout}
	started, err := startOarlock(config.LogSegments, filepath.Join(t.dir, "cluster"), options)
	if err != nil {
		return nil, err
	}
	return started.(*oarlockSystem), nil
}

// backUpIdle takes the backup that restore uses.
func (t *backupTrial) backUpIdle() (err error) {
	s, err := t.startCluster()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	if _, err := runClients(load{Bytes: 128, Clients: 256}, time.Second, s.Propose); err != nil {
		return err
	}
	t.executedBefore = maxApplied(s)
	spent, err := measureCost(func() error { return t.writeBackup(s.config, client.BackupOptions{}) })
	t.addRow("default backup, idle cluster", spent, "", "", "")
	return err
}

// writeBackup writes a backup file in the same way as `oarlock backup`.
func (t *backupTrial) writeBackup(of *config.Config, o client.BackupOptions) error {
	c, err := client.New(client.Options{Addresses: of.ClientAddresses(), Cluster: of.Cluster})
	if err != nil {
		return err
	}
	_, err = c.BackupFile(context.Background(), t.file(), o)
	return errors.Join(err, c.Close())
}

// restore starts a new cluster from the latest backup, and checks that no command is missing.
func (t *backupTrial) restore() error {
	c, err := newConfig(filepath.Join(t.dir, "restored"), func(c *config.Config) { c.Members = c.Members[:1] })
	if err != nil {
		return err
	}
	machine := &oarlockMachine{}
	spent, err := measureCost(func() error {
		if _, err := c.RestoreFile(1, t.file(), config.RestoreOptions{}); err != nil {
			return err
		}
		s, err := c.OpenServer(1, machine, nil)
		if err != nil {
			return err
		}
		for began := time.Now(); ; time.Sleep(time.Millisecond) {
			_, err := s.QueryLocal(context.Background(), raft.DefaultGroup, nil)
			if !errors.Is(err, server.ErrNotReady) || time.Since(began) > startTimeout {
				return errors.Join(err, s.Close())
			}
		}
	})
	if err != nil {
		return err
	}
	if machine.Count() < t.executedBefore {
		return fmt.Errorf("only %d commands were restored, but %d were executed before the backup", machine.Count(), t.executedBefore)
	}
	t.addRow("restore", spent, "", "", "")
	return nil
}

func (t *backupTrial) addRow(name string, spent cost, writes ...string) {
	memory := formatWholeMiB(float64(spent.memory))
	t.rows = append(t.rows, append([]string{name, fmt.Sprintf("%.1f s", spent.took.Seconds()), memory}, writes...))
}

// cost is the duration of an operation, and the peak growth of this process's resident memory during it.
type cost struct {
	took   time.Duration
	memory int64
}

func measureCost(do func() error) (cost, error) {
	debug.FreeOSMemory()
	// Writing 5 resets VmHWM, the peak resident memory.
	if err := os.WriteFile("/proc/self/clear_refs", []byte("5"), 0); err != nil {
		return cost{}, err
	}
	before, err := memoryField("VmRSS:")
	if err != nil {
		return cost{}, err
	}
	began := time.Now()
	if err := do(); err != nil {
		return cost{}, err
	}
	peak, err := memoryField("VmHWM:")
	return cost{took: time.Since(began), memory: peak - before}, err
}
