package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

var errInjected = errors.New("injected failure")

// fakeCluster is a committed log with wall times. It is the source of archivers, and the oracle for what they restore.
type fakeCluster struct {
	mu         sync.Mutex
	id         raft.ClusterID
	blocks     []raft.Block
	times      []time.Time // of each entry; the entry with index i is at i-1
	chains     []uint64    // after each entry
	first      raft.Index  // earlier entries were compacted
	offset     time.Duration
	readError  time.Duration // the error of the clock of the server that serves the log
	untimed    span          // these entries have no times
	version    string
	padding    []byte // the end of every state
	down       bool
	backupTime time.Duration // how long a backup takes
	cutBackups int           // how many of the next backups fail halfway
	backups    int
	recorded   backup.Info
}

func newFakeCluster() *fakeCluster {
	c := &fakeCluster{id: raft.ClusterID{1}, first: 1, version: "1"}
	c.append(raft.KindNoOp, "")
	return c
}

func (c *fakeCluster) with(do func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	do()
}

func (c *fakeCluster) now() time.Time { return time.Now().Add(c.offset).UTC() }

func (c *fakeCluster) end() (last raft.Index) {
	c.with(func() { last = raft.Index(len(c.times)) })
	return last
}

func (c *fakeCluster) chainAfter(index raft.Index) uint64 {
	if index == 0 {
		return 0
	}
	return c.chains[index-1]
}

func (c *fakeCluster) append(kind raft.Kind, bodies ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	last := raft.Index(len(c.times))
	meta := raft.BlockMeta{Group: 1, First: last + 1, Count: uint32(len(bodies)), Term: 1, Kind: kind, Chain: c.chainAfter(last)}
	buf := make([]byte, raft.BlockHeaderSize)
	for _, body := range bodies {
		buf = raft.AppendEntry(buf, []byte(body))
		c.chains = append(c.chains, raft.ChainNext(c.chainAfter(raft.Index(len(c.times))), 1, kind, 0, []byte(body)))
		c.times = append(c.times, c.now())
	}
	c.blocks = append(c.blocks, raft.NewBlock(meta, buf))
}

// write appends one entry every period, for a time.
func (c *fakeCluster) write(period, total time.Duration) {
	for range total / period {
		c.append(raft.KindCommand, "write")
		time.Sleep(period)
	}
}

func (c *fakeCluster) compact() { c.with(func() { c.first = raft.Index(len(c.times)) + 1 }) }

func (c *fakeCluster) stateAfter(index raft.Index) []byte {
	return append(bytes.Repeat(fmt.Appendf(nil, "%d %x;", index, c.chainAfter(index)), 20), c.padding...)
}

func (c *fakeCluster) Identity(context.Context) (raft.ClusterID, raft.GroupID, error) {
	return c.id, 1, nil
}

func (c *fakeCluster) record(_ context.Context, info backup.Info, _ time.Duration) error {
	c.with(func() { c.recorded = info })
	return nil
}

func (c *fakeCluster) Backup(ctx context.Context, to io.Writer, _ client.BackupOptions) (backup.Info, error) {
	c.mu.Lock()
	last := raft.Index(len(c.times))
	state, down, cut, duration := c.stateAfter(last), c.down, c.cutBackups > 0, c.backupTime
	info := backup.Info{Cluster: c.id, Server: 1, Taken: c.now(), Application: "fake", Version: c.version, Last: last, Snapshot: raft.SnapshotMeta{
		Group: 1, Index: last, Term: 1, Chain: c.chainAfter(last), Size: int64(len(state)), Checksum: crc32.Checksum(state, castagnoli),
		Membership: raft.Membership{Voters: []raft.Member{{ID: 1, Address: "one"}}},
	}}
	c.cutBackups, c.backups = max(c.cutBackups-1, 0), c.backups+1
	c.mu.Unlock()
	if down {
		return info, client.ErrNoLeader
	}
	w, err := backup.NewWriter(to, info)
	if err != nil {
		return info, err
	}
	if !clock.Sleep(ctx, duration) || cut {
		return info, fmt.Errorf("lost the connection: %w", io.EOF)
	}
	if _, err := w.Write(state); err != nil {
		return info, err
	}
	return w.Close()
}

func (c *fakeCluster) follow(after client.LogPosition) follower {
	return &fakeFollower{c: c, at: after}
}

type fakeFollower struct {
	c     *fakeCluster
	at    client.LogPosition
	pause time.Duration
}

func (f *fakeFollower) Close() {}

func (f *fakeFollower) Next(ctx context.Context) (client.LogBatch, error) {
	if !clock.Sleep(ctx, f.pause) {
		return client.LogBatch{}, context.Cause(ctx)
	}
	c := f.c
	c.mu.Lock()
	defer c.mu.Unlock()
	last := raft.Index(len(c.times))
	switch {
	case c.down:
		return client.LogBatch{}, client.ErrNoLeader
	case f.at.Index+1 < c.first:
		return client.LogBatch{}, client.ErrLogCompacted
	case f.at.Index > last || c.chainAfter(f.at.Index) != f.at.Chain:
		return client.LogBatch{}, client.ErrOtherLog
	}
	batch := client.LogBatch{Cluster: c.id, Application: "fake", Version: c.version}
	const tolerance = 50 * time.Millisecond
	lastedUntil := func(next time.Time) {
		if c.untimed.contains(f.at.Index) {
			return
		}
		batch.Moments = backup.MergeMoments(batch.Moments, backup.Moment{
			Index: f.at.Index, Time: c.times[f.at.Index-1].Add(tolerance), Until: next.Add(backup.Accuracy - tolerance),
		})
	}
	from, _ := slices.BinarySearchFunc(c.blocks, f.at.Index+1, func(b raft.Block, index raft.Index) int { return int(b.First()) - int(index) })
	for _, b := range c.blocks[from:min(from+5, len(c.blocks))] {
		lastedUntil(c.times[b.First()-1])
		batch.Blocks, f.at = append(batch.Blocks, b), client.LogPosition{Index: b.Next() - 1, Term: 1, Chain: b.ChainAfter()}
	}
	f.pause = 100 * time.Millisecond
	if f.at.Index == last {
		batch.Through, f.pause = c.now().Add(c.readError), 250*time.Millisecond
		lastedUntil(batch.Through)
	}
	batch.End = f.at
	return batch, nil
}

// restore exports a point, and fails the test unless the result is an error or exactly the cluster's history.
func (c *fakeCluster) restore(t *testing.T, from Store, at Point) (backup.Info, error) {
	t.Helper()
	var exported bytes.Buffer
	info, err := Export(t.Context(), from, at, &exported)
	if err != nil {
		return info, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	r, err := backup.NewReader(&exported)
	require.NoError(t, err)
	state, err := io.ReadAll(r)
	require.NoError(t, err)
	index := r.Info().Snapshot.Index
	require.Equal(t, c.stateAfter(index), state)
	for {
		b, err := r.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		if index = b.Next() - 1; c.chainAfter(index) != b.ChainAfter() {
			t.Fatalf("entry %d differs from the cluster's", index)
		}
	}
	require.Equal(t, index, info.Last)
	if at.Index != 0 {
		require.Equal(t, at.Index, index)
	}
	if !at.Time.IsZero() {
		require.False(t, c.times[index-1].After(at.Time), "entry %d is newer than %v", index, at.Time)
		if int(index) < len(c.times) {
			require.Less(t, at.Time.Sub(c.times[index]), backup.Accuracy, "the state at %v lacks entry %d", at.Time, index+1)
		}
	}
	return info, nil
}

// memoryStore is a Store whose calls take time, and whose listings show any part of the concurrent changes.
type memoryStore struct {
	mu      sync.Mutex
	random  *rand.Rand
	objects map[string][]byte
	cold    map[string]bool // these objects cannot be opened
	latency time.Duration   // the most that one call takes
	lists   int             // the number of calls of List
	deleted func()          // called after each deletion, with mu held
}

func newMemoryStore(seed uint64) *memoryStore {
	return &memoryStore{random: rand.New(rand.NewPCG(seed, 1)), objects: map[string][]byte{}, cold: map[string]bool{}}
}

func (s *memoryStore) with(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
}

func (s *memoryStore) wait() {
	var d time.Duration
	s.with(func() { d = time.Duration(s.random.Int64N(int64(s.latency) + 1)) })
	time.Sleep(d)
}

func (s *memoryStore) String() string { return "memory" }

func (s *memoryStore) Sweep(context.Context) error { return nil }

func (s *memoryStore) Put(_ context.Context, name string, from io.Reader, _ int64) error {
	contents, err := io.ReadAll(from)
	s.wait()
	if err == nil {
		s.with(func() { s.objects[name] = contents })
	}
	return err
}

func (s *memoryStore) Get(_ context.Context, name string) (file io.ReadCloser, err error) {
	s.wait()
	s.with(func() {
		if s.cold[name] {
			err = errInjected
		} else if contents, ok := s.objects[name]; ok {
			file = io.NopCloser(bytes.NewReader(contents))
		} else {
			err = fs.ErrNotExist
		}
	})
	return file, err
}

func (s *memoryStore) Delete(_ context.Context, name string) error {
	s.wait()
	s.with(func() {
		delete(s.objects, name)
		if s.deleted != nil {
			s.deleted()
		}
	})
	return nil
}

func (s *memoryStore) List(_ context.Context, prefix string) (listed []Object, err error) {
	var before map[string][]byte
	s.with(func() { before, s.lists = maps.Clone(s.objects), s.lists+1 })
	for range 5 {
		s.wait()
	}
	s.with(func() {
		either := maps.Clone(before)
		maps.Copy(either, s.objects)
		for name, contents := range either {
			if strings.HasPrefix(name, prefix) && (before[name] != nil && s.objects[name] != nil || s.random.IntN(2) == 0) {
				listed = append(listed, Object{Name: name, Bytes: int64(len(contents))})
			}
		}
	})
	return listed, nil
}

// named returns the objects of a kind, or all for "", in log order.
func (s *memoryStore) named(kind string) (all []object) {
	s.with(func() {
		for name := range s.objects {
			if o, ok := parseName(Object{Name: name}); ok && strings.HasPrefix(name, kind) {
				all = append(all, o)
			}
		}
	})
	slices.SortFunc(all, compareObjects)
	return all
}

// decompress has its own decoder. The shared one of zstd.DecodeTo is closed by a finalizer, outside the test's bubble.
func decompress(contents []byte) ([]byte, error) {
	decoder, err := zstd.NewReader(bytes.NewReader(contents), zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(windowBytesMax))
	if err != nil {
		return nil, err
	}
	defer decoder.Close()
	return io.ReadAll(decoder)
}

// flip damages an object near the given fraction of its length. It passes over the bits that Zstandard ignores, because the
// order of goroutines decides where in an object they are.
func (s *memoryStore) flip(o object, fraction float64) {
	s.with(func() {
		original := s.objects[o.name()]
		intact, wasDamaged := decompress(original)
		for at := int(fraction * float64(len(original))); at < len(original); at++ {
			changed := slices.Clone(original)
			changed[at] ^= 0x10
			if read, err := decompress(changed); wasDamaged != nil || err != nil || !bytes.Equal(read, intact) {
				s.objects[o.name()] = changed
				return
			}
		}
	})
}

// process is one archiver with its own faulty access to a store.
type process struct {
	Store
	cancel context.CancelFunc
	done   chan error

	mu       sync.Mutex
	random   *rand.Rand
	failures float64 // the share of calls that fail, before or after they take effect
	full     bool    // every Put fails
	stepsMax int     // if positive, the process crashes after this many changes to the store
	crashed  bool
	problem  error
}

func startProcess(t *testing.T, c *fakeCluster, store Store, o Options, seed uint64) *process {
	ctx, cancel := context.WithCancel(t.Context())
	p := &process{Store: store, cancel: cancel, done: make(chan error, 1), random: rand.New(rand.NewPCG(seed, 2))}
	o.Problem = func(err error) { p.with(func() { p.problem = err }) }
	go func() { p.done <- run(ctx, c, p, o) }()
	return p
}

func (p *process) with(do func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	do()
}

func (p *process) currentProblem() (err error) {
	p.with(func() { err = p.problem })
	return err
}

func (p *process) stop() error {
	p.cancel()
	return <-p.done
}

func (p *process) crash() {
	p.with(func() { p.crashed = true })
	p.stop()
}

func (p *process) fails() (failed bool) {
	p.with(func() { failed = p.crashed || p.random.Float64() < p.failures })
	return failed
}

func (p *process) change(do func() error) error {
	if p.fails() {
		return errInjected
	}
	err := do()
	p.with(func() {
		p.stepsMax--
		p.crashed = p.crashed || p.stepsMax == 0
	})
	if p.fails() {
		return errInjected
	}
	return err
}

func (p *process) Put(ctx context.Context, name string, from io.Reader, hint int64) error {
	var full bool
	p.with(func() { full = p.full })
	if full {
		return errors.New("no space left")
	}
	return p.change(func() error { return p.Store.Put(ctx, name, from, hint) })
}

func (p *process) Delete(ctx context.Context, name string) error {
	return p.change(func() error { return p.Store.Delete(ctx, name) })
}

func (p *process) List(ctx context.Context, prefix string) ([]Object, error) {
	if p.fails() {
		return nil, errInjected
	}
	return p.Store.List(ctx, prefix)
}

type failingReader struct{ err error }

func (r failingReader) Read([]byte) (int, error) { return 0, r.err }

func (p *process) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	file, err := p.Store.Get(ctx, name)
	if err == nil && p.fails() { // a lost connection, which must not be taken for damage
		return io.NopCloser(io.MultiReader(io.LimitReader(file, 40), failingReader{io.ErrUnexpectedEOF})), nil
	}
	return file, err
}
