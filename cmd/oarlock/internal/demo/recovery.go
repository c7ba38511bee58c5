package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// Recover deletes the data of two of three servers. It then restores one new cluster from the third server's data, and
// another from a backup.
func Recover(ctx context.Context, o Options) error {
	return run(ctx, o, demoTimeout, (*demo).recoverCluster)
}

func (d *demo) recoverCluster(ctx context.Context) error {
	d.view.printTitle("oarlock demo recover: two of three disks are lost, but the data survives")
	if err := d.startCluster(ctx, 3, "three servers: one process each, logs on disk, TCP between them"); err != nil {
		return err
	}
	d.view.printSection(fmt.Sprintf("%d writers put unique keys while a backup is taken", d.options.Writers))
	d.load = startLoad(ctx, d.cluster.client, d.options.Writers, d.view)
	defer func() { d.load.Stop() }()
	if err := d.load.WaitFor(ctx, d.options.Keys/2); err != nil {
		return err
	}
	d.load.mu.Lock()
	ackedBeforeBackup := slices.Clone(d.load.keys)
	d.load.mu.Unlock()
	file := filepath.Join(d.dir, "demo.backup")
	if err := backup.CreateFile(file, func(to io.Writer) error {
		info, err := d.cluster.client.Backup(ctx, to, client.BackupOptions{})
		if err == nil {
			d.view.printEvent("backup of everything up to entry %d, from server %d: %s", info.Last, info.Server, units.FormatRoundedSize(info.Bytes))
		}
		return err
	}); err != nil {
		return err
	}
	if err := d.load.WaitFor(ctx, d.options.Keys); err != nil {
		return err
	}
	if err := d.load.Finish(); err != nil {
		return err
	}
	survivorBackup, err := d.loseMajority(ctx)
	if err != nil {
		return err
	}
	if err := d.restoreAndCheck(ctx, restoration{file: survivorBackup, port: 4, description: "everything that was acknowledged", keys: d.load.keys}); err != nil {
		return err
	}
	return d.restoreAndCheck(ctx, restoration{
		file: file, port: 5, description: "everything that was acknowledged before the backup", keys: ackedBeforeBackup,
		whileRunning: func(c *cluster) error { return d.undoMistake(ctx, c, ackedBeforeBackup) },
	})
}

// restoration describes a new cluster that is made from a backup.
type restoration struct {
	file         string
	until        raft.Index           // the last entry to restore; 0 means all
	port         int                  // which of the demo's ports the new server uses, counting from 1
	description  string               // describes the expected keys, for display
	keys         []int64              // the keys that the restored state must contain
	whileRunning func(*cluster) error // if not nil, is called while the new cluster runs
}

// undoMistake deletes some keys, and then uses a backup with history to restore the state before the deletion.
func (d *demo) undoMistake(ctx context.Context, c *cluster, keys []int64) error {
	d.view.printSection("keys are deleted by mistake")
	before := c.client.Seen()
	deleted := keys[:min(len(keys), 20)]
	for _, n := range deleted {
		if _, err := c.client.Propose(ctx, kv.Delete(demoKey(n))); err != nil {
			return err
		}
	}
	missing, err := (&Load{client: c.client, keys: deleted}).ReadBack(ctx)
	if err != nil {
		return fmt.Errorf("reading back: %w", err)
	}
	d.view.printEvent("%d keys were deleted after entry %d", missing, before)
	file := filepath.Join(d.dir, "history.backup")
	if err := backup.CreateFile(file, func(to io.Writer) error {
		_, err := c.client.Backup(ctx, to, client.BackupOptions{History: true})
		return err
	}); err != nil {
		return err
	}
	return d.restoreAndCheck(ctx, restoration{file: file, until: before, port: 4, description: fmt.Sprintf("the state at entry %d", before), keys: keys})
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
	d.view.printEvent("backup of server %d, up to its last entry, %d in term %d", stopped.Server, stopped.Last, stopped.LastTerm)
	return file, nil
}

// restoreAndCheck creates a new cluster from a backup, and checks that it has the expected keys.
func (d *demo) restoreAndCheck(ctx context.Context, r restoration) error {
	d.view.printSection("a new cluster from " + filepath.Base(r.file))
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
	var c cluster
	defer c.stop()
	if err := c.start(conf, dir); err != nil {
		return err
	}
	leader, err := c.awaitLeader(ctx, 0, nil)
	if err != nil {
		return err
	}
	d.view.printEvent("restored; its server is leader in term %d", leader.term)
	load := &Load{client: c.client, keys: r.keys}
	lost, err := load.ReadBack(ctx)
	if err != nil {
		return fmt.Errorf("reading back: %w", err)
	}
	d.view.printEvent("read back %s: %s keys, %s missing or wrong", r.description, formatCount(len(r.keys)), formatCount(lost))
	if lost > 0 {
		return lossf("%d acknowledged keys are lost", lost)
	}
	if r.whileRunning != nil {
		return r.whileRunning(&c)
	}
	return nil
}
