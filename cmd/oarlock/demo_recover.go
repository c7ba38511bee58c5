package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func newDemoRecover(o *demoOptions) *cobra.Command {
	return &cobra.Command{
		Use:   "recover",
		Short: "Lose two of a demo cluster's three servers, then recover all data",
		Long: "Starts three `oarlock node` processes and takes a backup while clients write. Then it kills all servers\n" +
			"and deletes the data of two of them. It creates one new cluster from the third server's data and another\n" +
			"from the backup, and checks that no acknowledged write is missing. Finally it simulates an accidental\n" +
			"deletion of keys, and restores the state from before the deletion.\n\n" +
			"Exit status 4: an acknowledged write was lost.",
		Args: exactArgs(),
		RunE: o.commandFunc((*demo).recoverCluster),
	}
}

// recoverCluster deletes two of three disks. It then restores one cluster from the third disk, and one from a backup.
func (d *demo) recoverCluster(ctx context.Context) error {
	d.view.printTitle("oarlock demo recover: two of three disks are lost, but the data survives")
	if err := d.startCluster(ctx, 3, "three servers: one process each, logs on disk, TCP between them"); err != nil {
		return err
	}
	d.view.printSection(fmt.Sprintf("%d writers put unique keys while a backup is taken", d.options.writers))
	d.load = startLoad(ctx, d.cluster.client, d.options.writers, d.view)
	defer func() { d.load.stop() }()
	if err := d.load.waitFor(ctx, d.options.keys/2); err != nil {
		return err
	}
	d.load.mu.Lock()
	ackedBeforeBackup := slices.Clone(d.load.keys)
	d.load.mu.Unlock()
	file := filepath.Join(d.dir, "demo.backup")
	began := time.Now()
	if err := backup.CreateFile(file, func(to io.Writer) error {
		info, err := d.cluster.client.Backup(ctx, to, client.BackupOptions{})
		if err == nil {
			d.view.printEvent(began, "backup of everything up to entry %d, from server %d: %s", info.Last, info.Server, formatBytes(info.Bytes))
		}
		return err
	}); err != nil {
		return err
	}
	if err := d.load.waitFor(ctx, d.options.keys); err != nil {
		return err
	}
	if err := d.load.finish(); err != nil {
		return err
	}
	survivorBackup, err := d.loseMajority(ctx)
	if err != nil {
		return err
	}
	if err := d.restoreAndCheck(ctx, demoRestore{file: survivorBackup, port: 4, description: "everything that was acknowledged", keys: d.load.keys}); err != nil {
		return err
	}
	return d.restoreAndCheck(ctx, demoRestore{
		file: file, port: 5, description: "everything that was acknowledged before the backup", keys: ackedBeforeBackup,
		whileRunning: func(c *demoCluster) error { return d.undoMistake(ctx, c, ackedBeforeBackup) },
	})
}

// demoRestore describes a new cluster that is made from a backup.
type demoRestore struct {
	file         string
	until        raft.Index               // the last entry to restore; 0 means all
	port         int                      // the position of its port among the demo's ports, starting at 1
	description  string                   // a description of keys, for display
	keys         []int64                  // the keys that the restored state must contain
	whileRunning func(*demoCluster) error // if not nil, is called while the new cluster runs
}

// undoMistake deletes some keys, and then uses a backup with history to restore the state before the deletion.
func (d *demo) undoMistake(ctx context.Context, c *demoCluster, keys []int64) error {
	d.view.printSection("keys are deleted by mistake")
	began, before := time.Now(), c.client.Seen()
	deleted := keys[:min(len(keys), 20)]
	for _, n := range deleted {
		if _, err := c.client.Propose(ctx, kv.Delete(demoKey(n))); err != nil {
			return err
		}
	}
	missing, err := (&demoLoad{client: c.client, keys: deleted}).readBack(ctx)
	if err != nil {
		return fmt.Errorf("reading back: %w", err)
	}
	d.view.printEvent(began, "%d keys were deleted after entry %d", missing, before)
	file := filepath.Join(d.dir, "history.backup")
	if err := backup.CreateFile(file, func(to io.Writer) error {
		_, err := c.client.Backup(ctx, to, client.BackupOptions{History: true})
		return err
	}); err != nil {
		return err
	}
	return d.restoreAndCheck(ctx, demoRestore{file: file, until: before, port: 4, description: fmt.Sprintf("the state at entry %d", before), keys: keys})
}

// loseMajority kills all servers, deletes the data of two, and returns a backup of the third one.
func (d *demo) loseMajority(ctx context.Context) (file string, err error) {
	leader, err := d.cluster.awaitLeader(ctx, 0, nil)
	if err != nil {
		return "", err
	}
	survivor := d.cluster.otherProcess(leader.server)
	if err := d.cluster.awaitCaughtUp(ctx, survivor); err != nil {
		return "", err
	}
	d.view.printSection("the disks of two servers are lost")
	for _, p := range d.cluster.processes {
		if err := p.kill(); err != nil {
			return "", err
		}
		if p != survivor {
			d.view.printKill("SIGKILL server %d and delete its data", p.member.ID)
			if err := os.RemoveAll(d.cluster.conf.DataDir(p.member)); err != nil {
				return "", err
			}
		}
	}
	began := time.Now()
	stopped, err := config.OpenStopped(d.cluster.conf.DataDir(survivor.member), d.dir)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, stopped.Close()) }()
	file = filepath.Join(d.dir, "left.backup")
	if err := backup.CreateFile(file, func(to io.Writer) error {
		_, err := stopped.Backup(to)
		return err
	}); err != nil {
		return "", err
	}
	d.view.printEvent(began, "backup of server %d, up to its last entry, %d in term %d", stopped.Server, stopped.Last, stopped.LastTerm)
	return file, nil
}

// restoreAndCheck creates a new cluster from a backup, and checks that it has the expected keys.
func (d *demo) restoreAndCheck(ctx context.Context, r demoRestore) error {
	d.view.printSection("a new cluster from " + filepath.Base(r.file))
	began := time.Now()
	dir := filepath.Join(d.dir, "restored-from-"+filepath.Base(r.file))
	conf, err := config.Generate(1, filepath.Join(dir, "data"), d.cluster.firstPort+r.port-1)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(dir, "data"), 0o700); err != nil {
		return err
	}
	if err := conf.Write(filepath.Join(dir, "cluster.toml")); err != nil {
		return err
	}
	if _, err := conf.RestoreFile(1, r.file, config.RestoreOptions{Until: r.until}); err != nil {
		return err
	}
	var c demoCluster
	defer c.stop()
	if err := c.start(conf, dir); err != nil {
		return err
	}
	leader, err := c.awaitLeader(ctx, 0, nil)
	if err != nil {
		return err
	}
	d.view.printEvent(began, "restored; its server is leader in term %d", leader.term)
	began = time.Now()
	load := &demoLoad{client: c.client, keys: r.keys}
	lost, err := load.readBack(ctx)
	if err != nil {
		return fmt.Errorf("reading back: %w", err)
	}
	d.view.printEvent(began, "read back %s: %s keys, %s missing or wrong", r.description, formatCount(len(r.keys)), formatCount(lost))
	if lost > 0 {
		return withCode(exitLost, fmt.Errorf("%d acknowledged keys are lost", lost))
	}
	if r.whileRunning != nil {
		return r.whileRunning(&c)
	}
	return nil
}
