package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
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
	around := f.Duration("around", 15*time.Second, "how long writes are counted before and after each backup")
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
		if *state < 1 || *around <= 0 {
			return report{}, fmt.Errorf("-state (%d) and -around (%s) must be positive", *state, *around)
		}
		t := &backupTrial{stateBytes: *state << 20, idleDuration: *around}
		if t.dir, err = os.MkdirTemp(e.dir, "oarlock-bench-"); err != nil {
			return report{}, err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(t.dir)) }()
		for _, v := range append(variants, backupVariant{name: "default backup, idle cluster", idle: true}) {
			e.logf("  %s\n", v.name)
			if err := t.backUp(v); err != nil {
				return report{}, err
			}
		}
		if err := t.restore(); err != nil {
			return report{}, err
		}
		columns := []string{"state of " + formatWholeMiB(float64(t.stateBytes)), "time", "extra memory", "writes/s before", "during", "after", "during ÷ without"}
		return report{text: textTable(columns, t.rows, 1), markdown: markdownTable(columns, t.rows, 1)}, nil
	}
}

type backupVariant struct {
	name    string
	options client.BackupOptions
	idle    bool // no client writes during the backup
}

type backupTrial struct {
	dir            string
	stateBytes     int64
	idleDuration   time.Duration
	executedBefore uint64 // number of commands that were executed before the latest backup began
	rows           [][]string
}

func (t *backupTrial) file() string { return filepath.Join(t.dir, "backup") }

// backUp takes one backup of a new cluster.
func (t *backupTrial) backUp(v backupVariant) (err error) {
	dir := filepath.Join(t.dir, "cluster")
	started, err := startOarlock(config.LogSegments, dir, rivals.Options{StateBytes: t.stateBytes, KeepLog: true})
	if err != nil {
		return err
	}
	s := started.(*oarlockSystem)
	defer func() { err = errors.Join(err, s.Close(), os.RemoveAll(dir)) }()
	var before, during, after float64
	var spent cost
	wait := func() error { time.Sleep(t.idleDuration); return nil }
	if before, err = writesDuring(s, wait); err != nil {
		return err
	}
	t.executedBefore = maxApplied(s)
	measure := func() (err error) {
		spent, err = measureCost(func() error { return t.writeBackup(s.config, v.options) })
		return err
	}
	if v.idle {
		err = measure()
		t.addRow(v.name, spent, "", "", "", "")
		return err
	}
	if during, err = writesDuring(s, measure); err != nil {
		return err
	}
	if after, err = writesDuring(s, wait); err != nil {
		return err
	}
	t.addRow(v.name, spent, formatCount(before), formatCount(during), formatCount(after), fmt.Sprintf("%.2f", 2*during/(before+after)))
	return nil
}

// writeBackup writes a backup file in the same way as `oarlock backup`.
func (t *backupTrial) writeBackup(of *config.Config, o client.BackupOptions) error {
	c, err := client.New(client.Options{Addresses: of.ClientAddresses(), Cluster: of.Cluster})
	if err != nil {
		return err
	}
	o.Force = true // the previous file is from another cluster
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
	t.addRow("restore", spent, "", "", "", "")
	return nil
}

func (t *backupTrial) addRow(name string, spent cost, writes ...string) {
	memory := formatWholeMiB(float64(spent.memory))
	t.rows = append(t.rows, append([]string{name, fmt.Sprintf("%.1f s", spent.took.Seconds()), memory}, writes...))
}

// writesDuring runs writing clients until do returns, and returns the writes per second.
func writesDuring(s System, do func() error) (float64, error) {
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		_, err := runClients(load{Bytes: 128, Clients: 256}, 24*time.Hour, func(command []byte) error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return s.Propose(command)
		})
		ended <- err
	}()
	began, first := time.Now(), maxApplied(s)
	err := do()
	rate := float64(maxApplied(s)-first) / time.Since(began).Seconds()
	stop()
	if failed := <-ended; !errors.Is(failed, context.Canceled) {
		err = errors.Join(err, failed)
	}
	return rate, err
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
