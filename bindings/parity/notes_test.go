package parity

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/testcluster"
)

var notesMiB = flag.Int("notes.mib", 4, "size of the state of examples/c-notes")

const (
	noteWriters   = 16
	pieceBytesMax = 16 << 10
)

// The example has only apply and query, so this tests the library's key-value store. Its commands append, so a checksum
// of each note shows a command that was lost or executed twice.
func TestNotesInCSurviveRandomFaults(t *testing.T) {
	c := newNotesCluster(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range noteWriters {
		c.writers = append(c.writers, &noteWriter{random: rand.New(rand.NewPCG(random.Uint64(), 0)), sums: map[string]uint32{}})
	}
	c.startAll("")
	require.Equal(t, "stored\n", c.run(c.program, "write", c.address(1), "list=milk"))
	require.Equal(t, "milk\n", c.run(c.program, "read", c.address(2), "list"))
	require.Equal(t, "deleted\n", c.run(c.program, "write", c.address(3), "list="))
	require.Equal(t, "invalid\n", c.run(c.program, "write", c.address(3), ""))
	require.NoError(t, c.write(c.connect(), func(w *noteWriter) bool { return w.filled < *notesMiB<<20/noteWriters }, (*noteWriter).create))

	faults := []func(victim int){c.killOne, c.killOne, c.killAll, c.deleteDatabase, c.join}
	random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	for _, fault := range append(faults, c.damageLog) { // The damage comes last, because it leaves a snapshot file.
		c.whileWriting(func() { fault(1 + random.IntN(c.size)) })
		c.compare()
	}

	backup := filepath.Join(c.dir, "backup")
	_, err := c.connect().BackupFile(c.ctx, backup, client.BackupOptions{})
	require.NoError(t, err)
	for id, server := range c.running {
		require.NoError(t, errors.Join(server.Process.Signal(syscall.SIGTERM), server.Wait(), os.RemoveAll(c.dataDir(id))))
	}
	c.size = 3
	c.startAll(fmt.Sprintf("cluster.name = 'restored'\nstart.from_backup = %q\n", backup))
	c.compare()
	c.whileWriting(func() { c.killAll(0) })
	c.compare()
}

// A noteWriter changes its own notes, one at a time, and knows what they hold.
type noteWriter struct {
	random *rand.Rand
	names  []string          // also of deleted notes
	sums   map[string]uint32 // of the notes that exist
	filled int               // the bytes that create has written
}

func (w *noteWriter) appendTo(name string, size int) []byte {
	text := make([]byte, size)
	for i := range text {
		text[i] = byte(w.random.Uint32())
	}
	w.sums[name] = crc32.Update(w.sums[name], crc32.IEEETable, text)
	return append([]byte(name+"="), text...)
}

func (w *noteWriter) create() []byte {
	name, size := strconv.FormatUint(w.random.Uint64(), 36), 1+w.random.IntN(pieceBytesMax)
	w.names = append(w.names, name)
	w.filled += size
	return w.appendTo(name, size)
}

func (w *noteWriter) change() []byte {
	name := w.names[w.random.IntN(len(w.names))]
	if w.random.IntN(100) > 0 {
		return w.appendTo(name, 1+w.random.IntN(200))
	}
	delete(w.sums, name)
	return []byte(name + "=")
}

// A notesCluster runs the servers 1 to size of examples/c-notes.
type notesCluster struct {
	*cluster
	ctx     context.Context
	program string
	size    int
	running map[int]*exec.Cmd
	writers []*noteWriter
}

func newNotesCluster(t *testing.T) *notesCluster {
	c := &notesCluster{cluster: newCluster(t, nil), size: 3, running: map[int]*exec.Cmd{}}
	var cancel context.CancelFunc
	c.ctx, cancel = context.WithTimeout(t.Context(), 5*waitMax+time.Duration(*notesMiB)*3*time.Second)
	t.Cleanup(cancel)
	library := os.Getenv("OARLOCK_LIBRARY")
	c.program = filepath.Join(c.dir, "notes")
	c.run("gcc", "-std=c99", "-Wall", "-Werror", "-I../c/include", "../../examples/c-notes/notes.c", library,
		"-Wl,-rpath,"+filepath.Dir(library), "-o", c.program)
	return c
}

func (c *notesCluster) run(program string, args ...string) string {
	output, err := exec.CommandContext(c.ctx, program, args...).CombinedOutput()
	require.NoError(c.t, err, "%s", output)
	return string(output)
}

// configure writes the settings file. The log is short, so that a server without a database needs the leader's state.
func (c *notesCluster) configure(settings string) {
	settings += fmt.Sprintf("snapshots.log_bytes = '%dKiB'\nsnapshots.keep_bytes = '1KiB'\n", 64**notesMiB)
	require.NoError(c.t, os.WriteFile(filepath.Join(c.dir, "settings.toml"), []byte(settings), 0o600))
}

func (c *notesCluster) startAll(settings string) {
	c.configure(settings)
	for id := 1; id <= c.size; id++ {
		c.start(id)
	}
}

func (c *notesCluster) member(id int) string { return fmt.Sprint(id, "@", c.address(id)) }

func (c *notesCluster) start(id int) {
	var list []string
	for other := 1; other <= c.size; other++ {
		list = append(list, c.member(other))
	}
	log, err := os.Create(c.logFile(id))
	require.NoError(c.t, err)
	server := exec.CommandContext(c.ctx, c.program, "serve", strconv.Itoa(id), c.dataDir(id), strings.Join(list, ","),
		filepath.Join(c.dir, "settings.toml"))
	server.Stderr = log
	require.NoError(c.t, errors.Join(server.Start(), log.Close()))
	c.running[id] = server
	c.t.Cleanup(func() { _ = server.Wait() }) // The context has killed it.
}

func (c *notesCluster) kill(id int) {
	require.NoError(c.t, c.running[id].Process.Kill())
	require.ErrorContains(c.t, c.running[id].Wait(), "killed", "server %d has stopped by itself", id)
}

func (c *notesCluster) await(what string, done func() bool) {
	for ; !done(); time.Sleep(20 * time.Millisecond) {
		require.NoError(c.t, c.ctx.Err(), "waiting for %s", what)
	}
}

func (c *notesCluster) hasLogged(id int, text string) bool {
	log, err := os.ReadFile(c.logFile(id))
	require.NoError(c.t, err)
	return strings.Contains(string(log), text)
}

// hasSnapshotFile reports whether any server has written its notes to a snapshot file.
func (c *notesCluster) hasSnapshotFile() bool {
	files, err := filepath.Glob(filepath.Join(c.dir, "*/snapshots/*/*"))
	require.NoError(c.t, err)
	return slices.ContainsFunc(files, func(file string) bool {
		info, err := os.Stat(file)
		return err == nil && info.Size() > 500<<10
	})
}

// awaitStream waits until a server has the leader's state, and fails if any server writes it to a snapshot file.
func (c *notesCluster) awaitStream(id int) {
	c.await("the leader's state", func() bool {
		installed := c.hasLogged(id, "installed")
		require.False(c.t, c.hasSnapshotFile())
		return installed
	})
}

func (c *notesCluster) killOne(id int) {
	c.t.Log("killing server", id)
	c.kill(id)
	c.start(id)
}

func (c *notesCluster) killAll(int) {
	c.t.Log("killing all servers")
	for id := 1; id <= c.size; id++ {
		c.kill(id)
	}
	for id := 1; id <= c.size; id++ {
		c.start(id)
	}
}

func (c *notesCluster) deleteDatabase(id int) {
	c.t.Log("deleting the database of server", id)
	c.kill(id)
	require.NoError(c.t, os.RemoveAll(filepath.Join(c.dataDir(id), "kv-state")))
	c.start(id)
	c.awaitStream(id)
}

func (c *notesCluster) join(int) {
	c.size++
	c.t.Log("adding server", c.size)
	for id := 1; id < c.size; id++ { // A server joins by itself once all members list it.
		c.killOne(id)
	}
	c.start(c.size)
	c.awaitStream(c.size)
	c.await("the end of the join", func() bool {
		_, err := os.Stat(filepath.Join(c.dataDir(c.size), "joining"))
		return errors.Is(err, os.ErrNotExist)
	})
}

// damageLog makes a server refuse its log, and then repair it.
func (c *notesCluster) damageLog(id int) {
	c.t.Log("damaging the log of server", id)
	c.kill(id)
	segments, err := filepath.Glob(filepath.Join(c.dataDir(id), "log/segments/*"))
	require.NoError(c.t, err)
	require.NotEmpty(c.t, segments)
	for _, segment := range segments {
		require.NoError(c.t, os.Truncate(segment, 4096))
	}
	c.start(id)
	require.Error(c.t, c.running[id].Wait())
	require.True(c.t, c.hasLogged(id, "saved the state machine's storage"))
	require.True(c.t, c.hasSnapshotFile())
	c.configure("log.repair = true\n")
	c.start(id)
	c.await("the repair", func() bool { return c.hasLogged(id, "installed") })
	require.DirExists(c.t, filepath.Join(c.dataDir(id), "damaged/kv-state"))
}

// connect returns a client that follows the leader.
func (c *notesCluster) connect() *client.Client {
	return c.newClient(client.Options{Servers: []string{c.address(1), c.address(2), c.address(3)}})
}

func (c *notesCluster) newClient(o client.Options) *client.Client {
	opened, err := client.New(o)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = opened.Close() }) // Its servers may be gone.
	return opened
}

// awaitCurrent returns a client that reads from one server only, once that server has all acknowledged commands.
func (c *notesCluster) awaitCurrent(id int) *client.Client {
	only := c.address(id)
	reader := c.newClient(client.Options{
		Servers: []string{only}, ReadFrom: client.ReadAny,
		Dial: func(ctx context.Context, address string) (net.Conn, error) {
			if address != only {
				return nil, errors.New("not the chosen server")
			}
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		},
	})
	_, err := reader.Query(c.ctx, nil)
	require.NoError(c.t, err, "server %d", id)
	return reader
}

// write lets each writer propose commands for as long as more returns true.
func (c *notesCluster) write(through *client.Client, more func(*noteWriter) bool, next func(*noteWriter) []byte) error {
	return c.forEachWriter(func(w *noteWriter) error {
		for more(w) {
			result, err := through.Propose(c.ctx, next(w))
			if err != nil {
				return err
			}
			if text := string(result); text != "stored" && text != "deleted" {
				return fmt.Errorf("a command has the result %q", text)
			}
		}
		return nil
	})
}

func (c *notesCluster) forEachWriter(work func(*noteWriter) error) error {
	errs := make([]error, len(c.writers))
	var group sync.WaitGroup
	for i, w := range c.writers {
		group.Go(func() { errs[i] = work(w) })
	}
	group.Wait()
	return errors.Join(errs...)
}

// whileWriting runs a fault amid commands.
func (c *notesCluster) whileWriting(fault func()) {
	var commands atomic.Int64
	var ended atomic.Bool
	through, done := c.connect(), make(chan error, 1)
	go func() {
		done <- c.write(through, func(*noteWriter) bool {
			if commands.Add(1) > 1000 {
				time.Sleep(100 * time.Millisecond) // Leave the processors to the servers that recover.
			}
			return !ended.Load()
		}, (*noteWriter).change)
	}()
	c.await("commands", func() bool { return commands.Load() > 100 || len(done) > 0 })
	fault()
	ended.Store(true)
	require.NoError(c.t, <-done)
}

// compare reads every note from every server.
func (c *notesCluster) compare() {
	var expected []string
	for _, w := range c.writers {
		expected = slices.AppendSeq(expected, maps.Keys(w.sums))
	}
	slices.Sort(expected)
	for id := 1; id <= c.size; id++ {
		reader := c.awaitCurrent(id)
		require.Equal(c.t, expected, c.listNames(reader), "server %d", id)
		require.NoError(c.t, c.forEachWriter(func(w *noteWriter) error {
			for _, name := range w.names {
				note, err := reader.QueryLocal(c.ctx, []byte(name))
				if err != nil {
					return err
				}
				if crc32.ChecksumIEEE(note) != w.sums[name] {
					return fmt.Errorf("note %s differs", name)
				}
			}
			return nil
		}), "server %d", id)
	}
	c.t.Logf("%d servers have the expected %d notes", c.size, len(expected))
}

func (c *notesCluster) listNames(reader *client.Client) (names []string) {
	for from := ""; ; from = names[len(names)-1] + "\x00" {
		page, err := reader.QueryLocal(c.ctx, []byte("="+from))
		require.NoError(c.t, err)
		if len(page) == 0 {
			return names
		}
		names = append(names, strings.Fields(string(page))...)
	}
}
