package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const (
	joinValueBytes = 4 << 10
	joinTimeout    = 20 * time.Minute
	// From fullLogStateMiB on, the log has its default size.
	fullLogStateMiB = 4096
	// joinSpaceFactor times the state is the disk space for four states, two snapshots, the logs and the reserves.
	joinSpaceFactor = 8

	firstAddedMember oarlock.ServerID = 4
)

// join is a cluster with a key-value store on disk, to which a fourth server is added for a while.
type join struct {
	*nodes
	ctx    context.Context
	client *client.Client
	keys   int64
	writes atomic.Int64
}

// measureJoin times a join of the idle cluster between two plain copies, and then a join while clients write.
func measureJoin(t *trial, from *checkout) (cells [][]string, err error) {
	if err := requireSpace(t.data, joinSpaceFactor*t.stateMiB<<20); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(t.ctx, joinTimeout)
	defer cancel()
	j := &join{ctx: ctx, keys: t.stateMiB << 20 / joinValueBytes}
	j.nodes, err = site{t, from, "oarlock"}.startNodes(t.shrinkLog, func(c *config.Config) { c.KV.Storage = config.KVDisk })
	if err != nil {
		return nil, err
	}
	if j.client, err = newClient(j.config); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, j.client.Close()) }()
	var filled atomic.Int64
	_, fill, err := j.step("64 clients fill it", func() error {
		return j.put(64, func() (int64, bool) { key := filled.Add(1) - 1; return key, key < j.keys })
	})
	if err != nil {
		return nil, err
	}
	return j.compareJoins(fill)
}

// shrinkLog keeps the log below the size of the state. Otherwise a new member would replay it, and need no snapshot.
func (b *bench) shrinkLog(c *config.Config) {
	if b.stateMiB < fullLogStateMiB {
		c.Snapshots.LogBytes = c.Snapshots.LogBytes / fullLogStateMiB * b.stateMiB
		c.Snapshots.KeepBytes = c.Snapshots.KeepBytes / fullLogStateMiB * b.stateMiB
	}
}

// compareJoins returns the table, whose first row is fill.
func (j *join) compareJoins(fill []string) ([][]string, error) {
	before, err := j.plainCopy()
	if err != nil {
		return nil, err
	}
	idleTook, idle, err := j.addMember(firstAddedMember, "a member joins", 0)
	if err != nil {
		return nil, err
	}
	after, err := j.plainCopy()
	if err != nil {
		return nil, err
	}
	busyTook, busy, err := j.addMember(firstAddedMember+1, fmt.Sprintf("a member joins while %d write", j.writers), j.writers)
	if err != nil {
		return nil, err
	}
	copies := func(took float64) string { return fmt.Sprintf("%.1f", 2*took/(before+after)) }
	return [][]string{
		{"state of " + formatMiB(j.stateMiB<<20), "time", "writes a second", "CPU time", "memory", "disk ÷ state: old server", "new member", "÷ plain copy"},
		append(fill, ""),
		{"plain copy, before and after the next row", fmt.Sprintf("%.1f and %.1f s", before, after), "", "", "", "", "", ""},
		append(idle, copies(idleTook)),
		append(busy, copies(busyTook)),
	}, nil
}

func requireSpace(dir string, need int64) error {
	var s syscall.Statfs_t
	if err := syscall.Statfs(dir, &s); err != nil {
		return fmt.Errorf("free space of %s: %w", dir, err)
	}
	if free := int64(s.Bavail) * s.Bsize; free < need {
		return fmt.Errorf("%s has %s free, but the join needs %s; set TMPDIR to a larger disk, or lower -state", dir, formatMiB(free), formatMiB(need))
	}
	return nil
}

func randomBytes() io.Reader {
	return rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%032x", rand.Uint64())))
}

func joinKey(number int64) []byte { return fmt.Appendf(nil, "key-%010d", number) }

// put writes the keys that next returns. The values are random, so compression gains nothing.
func (j *join) put(writers int, next func() (key int64, ok bool)) error {
	return inParallel(writers, func(int) (err error) {
		value, random := make([]byte, joinValueBytes), randomBytes()
		for key, ok := next(); ok && err == nil; key, ok = next() {
			err = cmp.Or(failed(random.Read(value)), failed(j.client.Propose(j.ctx, kv.Put(joinKey(key), value))))
			j.writes.Add(1)
		}
		return err
	})
}

// addMember times a join while clients overwrite random keys. It then checks the new member's state, and removes the member.
func (j *join) addMember(id oarlock.ServerID, title string, writers int) (took float64, cells []string, err error) {
	addresses, err := rivals.FreeAddresses(1)
	if err != nil {
		return 0, nil, err
	}
	m := config.Member{ID: id, Address: addresses[0], Data: fmt.Sprintf("data/%d", id)}
	if err := cmp.Or(j.config.AddMember(m), j.config.FormatJoining(id), j.start(id)); err != nil {
		return 0, nil, err
	}
	added := j.servers[len(j.servers)-1]
	add := func() error {
		var stop atomic.Bool
		written := make(chan error, 1)
		go func() { written <- j.put(writers, func() (int64, bool) { return rand.Int64N(j.keys), !stop.Load() }) }()
		err := j.changeMember("add", id)
		if err == nil {
			err = j.awaitAnswer(m.Address, kv.Get(joinKey(j.keys-1)), func(answer []byte) bool { return len(answer) > joinValueBytes })
		}
		stop.Store(true)
		return errors.Join(err, <-written)
	}
	if err = j.retry(func() error { return failed(j.client.ServerStatus(j.ctx, m.Address)) }); err == nil {
		err = j.profile(cmp.Or(j.time, usualPace.time), "", func() (err error) {
			took, cells, err = j.step(title, add)
			return err
		})
	}
	want, hashErr := j.client.Query(j.ctx, kv.HashOf())
	if err = cmp.Or(err, hashErr); err == nil {
		err = j.awaitAnswer(m.Address, kv.HashOf(), func(answer []byte) bool { return bytes.Equal(answer, want) })
	}
	if err != nil {
		return 0, nil, added.failure(err)
	}
	return took, cells, j.removeMember(m, added)
}

func (j *join) changeMember(verb string, id oarlock.ServerID) error {
	return execute(j.ctx, j.from.oarlock, "member", verb, j.config.Path(), fmt.Sprintf("%d", id), "--timeout", joinTimeout.String())
}

// removeMember also waits until the servers have deleted their snapshots, which would shorten the next join.
func (j *join) removeMember(m config.Member, p *process) error {
	if err := j.changeMember("remove", m.ID); err != nil {
		return err
	}
	p.kill()
	<-p.ended
	j.servers = j.servers[:len(j.servers)-1]
	j.running = slices.DeleteFunc(j.running, func(other *process) bool { return other == p })
	if err := discard(j.config.DataDir(m)); err != nil {
		return err
	}
	return j.retry(func() error {
		for _, m := range j.config.Members {
			if stateBytes(filepath.Join(j.config.DataDir(m), "snapshots")) > j.stateMiB<<20/2 {
				return fmt.Errorf("server %d keeps its snapshot", m.ID)
			}
		}
		return nil
	})
}

func (j *join) retry(try func() error) error { return retryUntilDone(j.ctx, try) }

func retryUntilDone(ctx context.Context, try func() error) error {
	for ; ; time.Sleep(50 * time.Millisecond) {
		if err := try(); err == nil || ctx.Err() != nil {
			return err
		}
	}
}

// awaitAnswer repeats a query of one server's own state. Each attempt is short and has a new client, which knows no
// other server to ask.
func (j *join) awaitAnswer(address string, query []byte, accept func([]byte) bool) error {
	return j.retry(func() error {
		c, err := client.New(client.Options{Servers: []string{address}, Cluster: j.config.Cluster})
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(j.ctx, 50*time.Millisecond)
		defer cancel()
		answer, err := c.QueryLocal(ctx, query)
		if err == nil && !accept(answer) {
			err = errors.New("the new member does not have the leader's state")
		}
		return errors.Join(err, c.Close())
	})
}

// step times work in seconds, and returns its row. Memory and disk space are the highest of any one server, but the new
// member's disk space has its own column.
func (j *join) step(title string, work func() error) (took float64, cells []string, err error) {
	var m meter
	var memory, disk, newDisk int64
	began, cpu, done := time.Now(), m.cpu(j.servers), make(chan error, 1)
	j.writes.Store(0)
	go func() { done <- work() }()
	for took == 0 && m.err == nil {
		select {
		case <-time.After(250 * time.Millisecond):
		case err = <-done:
			took = time.Since(began).Seconds()
		}
		for _, p := range j.servers {
			memory = max(memory, m.usage(processes{p}).residentBytes)
		}
		for _, member := range j.config.Members {
			if used := stateBytes(j.config.DataDir(member)); member.ID < firstAddedMember {
				disk = max(disk, used)
			} else {
				newDisk = max(newDisk, used)
			}
		}
	}
	cells = []string{
		title, fmt.Sprintf("%.1f s", took), formatCount(float64(j.writes.Load()) / took), fmt.Sprintf("%.1f s", (m.cpu(j.servers) - cpu).Seconds()),
		formatMiB(memory), j.formatShare(disk), j.formatShare(newDisk),
	}
	return took, cells, cmp.Or(m.err, err)
}

// formatShare divides disk space by the size of the state.
func (j *join) formatShare(bytes int64) string {
	if bytes == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f", float64(bytes)/float64(j.stateMiB<<20))
}

// stateBytes returns the disk space of a data directory without its log. A file with several links counts once.
func stateBytes(dir string) (sum int64) {
	seen := map[uint64]bool{}
	_ = filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error { // The function returns no error.
		if err != nil {
			return nil // The server has deleted the file meanwhile.
		}
		if path == filepath.Join(dir, "log") {
			return filepath.SkipDir
		}
		if s := info.Sys().(*syscall.Stat_t); !seen[s.Ino] {
			seen[s.Ino], sum = true, sum+s.Blocks*512
		}
		return nil
	})
	return sum
}

// plainCopy returns the seconds that it takes to copy and sync a file of the state's size, once the servers are idle.
func (j *join) plainCopy() (float64, error) {
	var m meter
	m.settle(j.servers, time.Second, 30*time.Second)
	if m.err != nil {
		return 0, m.err
	}
	from, to := j.path("original"), j.path("copy")
	if err := writeSynced(from, io.LimitReader(randomBytes(), j.stateMiB<<20)); err != nil {
		return 0, err
	}
	original, err := os.Open(from)
	if err != nil {
		return 0, err
	}
	began := time.Now()
	err = writeSynced(to, original)
	took := time.Since(began).Seconds()
	return took, errors.Join(err, original.Close(), discard(from), discard(to))
}

func writeSynced(path string, from io.Reader) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	// The wrappers prevent copy_file_range, with which a file system may share the blocks instead of copying them.
	_, err = io.CopyBuffer(struct{ io.Writer }{file}, struct{ io.Reader }{from}, make([]byte, 1<<20))
	return errors.Join(err, file.Sync(), file.Close())
}
