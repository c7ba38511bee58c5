package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const (
	largeValueBytes  = 4 << 10
	largeFillWriters = 64
	largeLoadWriters = 4
	largeTimeout     = 30 * time.Minute
	usageInterval    = 250 * time.Millisecond
)

// largeStateBenchmark fills a key-value store on disk, overwrites random keys, restarts a server and adds a member.
func largeStateBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	state := f.Int64("state", 4096, "size of the state, in MiB; the servers need up to ten times as much disk space")
	seconds := f.Float64("seconds", 30, "duration of the random writes, in seconds")
	return func(e *environment) (_ report, err error) {
		if *state < 1 || *seconds <= 0 {
			return report{}, fmt.Errorf("-state (%d) and -seconds (%g) must be positive", *state, *seconds)
		}
		t := &largeTrial{env: e, keys: *state << 20 / largeValueBytes, running: make(map[raft.ServerID]*node)}
		if t.dir, err = os.MkdirTemp(e.dir, "oarlock-bench-"); err != nil {
			return report{}, err
		}
		defer func() { err = errors.Join(err, t.close(), os.RemoveAll(t.dir)) }()
		var cancel context.CancelFunc
		t.ctx, cancel = context.WithTimeout(context.Background(), largeTimeout)
		defer cancel()
		if err := t.run(time.Duration(*seconds * float64(time.Second))); err != nil {
			return report{}, err
		}
		columns := []string{"state of " + formatWholeMiB(float64(*state<<20)), "time", "writes/s", "memory", "database ÷ data", "with snapshots", "log"}
		return report{text: textTable(columns, t.rows, 1), markdown: markdownTable(columns, t.rows, 1)}, nil
	}
}

type largeTrial struct {
	env     *environment
	ctx     context.Context //nolint:containedctx // It limits the whole trial.
	dir     string
	oarlock string
	config  *config.Config
	client  *client.Client
	keys    int64
	writes  atomic.Int64
	rows    [][]string

	mu      sync.Mutex
	running map[raft.ServerID]*node
}

func (t *largeTrial) run(randomWrites time.Duration) error {
	if err := t.startCluster(); err != nil {
		return err
	}
	var filled atomic.Int64
	fill := func() (int64, bool) { key := filled.Add(1) - 1; return key, key < t.keys }
	if err := t.phase("fill, in key order", func() error { return t.write(largeFillWriters, fill) }); err != nil {
		return err
	}
	err := t.phase("overwrite random keys", func() error {
		return t.underLoad(largeFillWriters, func() error { time.Sleep(randomWrites); return nil })
	})
	if err != nil {
		return err
	}
	if err := t.kill(3); err != nil {
		return err
	}
	if err := t.phase("restart after kill -9, until a local read", func() error { return t.restart(3) }); err != nil {
		return err
	}
	if err := t.phase("add a member under load, until a local read", func() error { return t.underLoad(largeLoadWriters, t.addMember) }); err != nil {
		return err
	}
	return t.compareStates()
}

func (t *largeTrial) startCluster() (err error) {
	if t.oarlock, err = buildOarlock(t.dir); err != nil {
		return err
	}
	if t.config, err = newConfig(t.dir, func(c *config.Config) { c.KV.Storage = config.KVDisk }); err != nil {
		return err
	}
	for _, m := range t.config.Members {
		if err := errors.Join(t.config.Format(m.ID), t.start(m.ID)); err != nil {
			return err
		}
	}
	if t.client, err = client.New(client.Options{Addresses: t.config.ClientAddresses(), Cluster: t.config.Cluster}); err != nil {
		return err
	}
	return t.client.Barrier(t.ctx)
}

func (t *largeTrial) start(id raft.ServerID) error {
	started, err := startNode(t.oarlock, t.config.Path(), int(id))
	if err == nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.running[id] = started
	}
	return err
}

func (t *largeTrial) kill(id raft.ServerID) error {
	process := t.running[id].process
	delete(t.running, id)
	if err := process.Process.Kill(); err != nil {
		return err
	}
	_ = process.Wait() // Wait only reports that the process was killed.
	return nil
}

func (t *largeTrial) close() (err error) {
	if t.client != nil {
		err = t.client.Close()
	}
	for _, n := range t.running {
		err = errors.Join(err, n.stop())
	}
	return err
}

func largeKey(number int64) []byte { return fmt.Appendf(nil, "key-%010d", number) }

// write puts the keys that next returns. The values are random, so compression gains nothing.
func (t *largeTrial) write(writers int, next func() (key int64, ok bool)) error {
	return forEachParallel(make([]struct{}, writers), func(struct{}) error {
		value := make([]byte, largeValueBytes)
		random := rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%032x", rand.Uint64())))
		for key, ok := next(); ok; key, ok = next() {
			_, _ = random.Read(value) // ChaCha8.Read never fails.
			if _, err := t.client.Propose(t.ctx, kv.Put(largeKey(key), value)); err != nil {
				return err
			}
			t.writes.Add(1)
		}
		return nil
	})
}

// underLoad overwrites random keys while work runs.
func (t *largeTrial) underLoad(writers int, work func() error) error {
	var stop atomic.Bool
	written := make(chan error, 1)
	go func() { written <- t.write(writers, func() (int64, bool) { return rand.Int64N(t.keys), !stop.Load() }) }()
	err := work()
	stop.Store(true)
	return errors.Join(err, <-written)
}

func (t *largeTrial) restart(id raft.ServerID) error {
	if err := t.start(id); err != nil {
		return err
	}
	return t.awaitLocalRead(id)
}

// awaitLocalRead returns when the server answers from its own database.
func (t *largeTrial) awaitLocalRead(id raft.ServerID) error {
	return t.queryServer(id, kv.Get(largeKey(0)), func(answer []byte) bool { return len(answer) > largeValueBytes })
}

// queryServer repeats a local query until accept returns true for the answer.
func (t *largeTrial) queryServer(id raft.ServerID, query []byte, accept func([]byte) bool) error {
	for {
		c, err := client.New(client.Options{Servers: []string{t.config.ClientAddresses()[id]}, Cluster: t.config.Cluster})
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(t.ctx, 50*time.Millisecond)
		answer, err := c.QueryLocal(ctx, query)
		if err == nil && accept(answer) {
			cancel()
			return c.Close()
		}
		<-ctx.Done()
		cancel()
		if closeErr := errors.Join(c.Close(), t.ctx.Err()); closeErr != nil {
			return fmt.Errorf("server %d: %w", id, errors.Join(closeErr, err))
		}
	}
}

func (t *largeTrial) addMember() error {
	const id = 4
	addresses, err := freeAddresses(1)
	if err != nil {
		return err
	}
	if err := t.config.AddMember(config.Member{ID: id, Address: addresses[0], Data: "data/4"}); err != nil {
		return err
	}
	if err := errors.Join(t.config.FormatJoining(id), t.start(id)); err != nil {
		return err
	}
	for {
		if _, err := t.client.ServerStatus(t.ctx, addresses[0]); err == nil {
			break
		} else if t.ctx.Err() != nil {
			return err
		}
		time.Sleep(usageInterval)
	}
	add := exec.CommandContext(t.ctx, t.oarlock, "member", "add", t.config.Path(), strconv.Itoa(id), "--timeout", largeTimeout.String())
	if out, err := add.CombinedOutput(); err != nil {
		return fmt.Errorf("oarlock member add: %w\n%s", err, out)
	}
	return t.awaitLocalRead(id)
}

// compareStates waits until every server has all keys and the same state hash as the leader.
func (t *largeTrial) compareStates() error {
	want, err := t.client.Query(t.ctx, kv.HashOf())
	if err != nil {
		return err
	}
	if _, count, err := kv.DecodeHash(want); err != nil || int64(count) != t.keys {
		return errors.Join(fmt.Errorf("the store has %d keys, but %d were written", count, t.keys), err)
	}
	for id := range t.running {
		if err := t.queryServer(id, kv.HashOf(), func(answer []byte) bool { return bytes.Equal(answer, want) }); err != nil {
			return err
		}
	}
	return nil
}

// usage holds the peak memory and disk use of any single server, in bytes.
type usage struct {
	memory, database, withSnapshots, log int64
}

// phase runs work, and adds a row with the highest use of memory and disk during that time.
func (t *largeTrial) phase(name string, work func() error) error {
	began, writesBefore := time.Now(), t.writes.Load()
	done := make(chan error, 1)
	var took time.Duration
	go func() {
		err := work()
		took = time.Since(began)
		done <- err
	}()
	var peak usage
	var sampleErr error
	for {
		select {
		case <-time.After(usageInterval):
			sampleErr = errors.Join(t.sample(&peak), sampleErr)
			continue
		case err := <-done:
			if err := errors.Join(err, sampleErr, t.sample(&peak)); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		data := float64(t.keys * largeValueBytes)
		row := []string{
			name, fmt.Sprintf("%.1f s", took.Seconds()), formatCount(float64(t.writes.Load()-writesBefore) / took.Seconds()),
			formatWholeMiB(float64(peak.memory)), fmt.Sprintf("%.2f", float64(peak.database)/data),
			fmt.Sprintf("%.2f", float64(peak.withSnapshots)/data), formatWholeMiB(float64(peak.log)),
		}
		t.env.logf("  %q\n", row)
		t.rows = append(t.rows, row)
		return nil
	}
}

func (t *largeTrial) sample(peak *usage) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, n := range t.running {
		memory, err := processMemoryField(strconv.Itoa(n.process.Process.Pid), "VmRSS:")
		if err != nil {
			return fmt.Errorf("server %d has ended: %w", id, err)
		}
		dir := filepath.Join(t.dir, "data", fmt.Sprint(id))
		database := treeBytes(filepath.Join(dir, "kv-state"))
		peak.memory, peak.database = max(peak.memory, memory), max(peak.database, database)
		peak.withSnapshots = max(peak.withSnapshots, database+treeBytes(filepath.Join(dir, "snapshots")))
		peak.log = max(peak.log, treeBytes(filepath.Join(dir, "log")))
	}
	return nil
}

// treeBytes returns the disk space of the files in a directory. It skips files that the server deletes meanwhile.
func treeBytes(dir string) (total int64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			total += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return nil
	})
	return total
}
