package server_test

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// gauge records how many slow calls overlap.
type gauge struct {
	mu        sync.Mutex
	now, peak int
}

func (g *gauge) add(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.now += n
	g.peak = max(g.peak, g.now)
}

func (g *gauge) slowCall() {
	g.add(1)
	time.Sleep(100 * time.Millisecond)
	g.add(-1)
}

type slowRestore struct {
	tally
	restores *gauge
}

func (m *slowRestore) Restore(r io.Reader) error {
	m.restores.slowCall()
	return m.tally.Restore(r)
}

type slowCreate struct {
	*spoilableFiles
	writes *gauge
}

func (f slowCreate) Create(meta raft.SnapshotMeta) (persistentlog.SnapshotWriter, error) {
	if meta.Size == 0 { // not a download
		f.writes.slowCall()
	}
	return f.Files.Create(meta)
}

type slowFetch struct {
	transport.Transport
	downloads *gauge
}

func (n slowFetch) FetchChunk(ctx context.Context, from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	n.downloads.slowCall()
	return n.Transport.FetchChunk(ctx, from, r)
}

// compactAll makes the running servers drop the beginning of every log.
func (c *groupCluster) compactAll() {
	for range 3 {
		for id := range raft.GroupID(c.groups) {
			c.write(id+1, 2, 10)
		}
		time.Sleep(200 * time.Millisecond)
		var all sync.WaitGroup
		for _, m := range c.members {
			for id := raft.GroupID(1); m.server != nil && id <= raft.GroupID(c.groups); id++ {
				all.Go(func() {
					if err := m.server.TakeSnapshot(c.t.Context(), id); err != nil {
						c.t.Error(err)
					}
				})
			}
		}
		all.Wait()
	}
	time.Sleep(200 * time.Millisecond)
}

func TestServerLimitsItsRestoresSnapshotWritesAndDownloads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 3, 12, server.GroupOptions{SnapshotKeepBytes: 1})
		var restores, writes, downloads [4]gauge
		c.machineOf = func(m *member, _ raft.GroupID) statemachine.StateMachine {
			return &slowRestore{restores: &restores[m.id]}
		}
		c.wrap = func(m *member, o *server.Options) {
			o.Snapshots, o.Transport = slowCreate{c.stores[m.id], &writes[m.id]}, slowFetch{o.Transport, &downloads[m.id]}
		}
		c.startAll()
		for id := range raft.GroupID(c.groups) {
			c.write(id+1, 1, 10)
		}
		time.Sleep(time.Second)
		c.members[2].stop()
		c.compactAll()
		c.startMember(c.members[2])
		for waited := 0; downloads[3].peakNow() == 0; waited++ {
			require.Less(t, waited, 1000)
			time.Sleep(10 * time.Millisecond)
		}
		c.members[2].stop() // most downloads are still waiting
		c.members[0].stop()
		c.startMember(c.members[0])
		c.members[0].stop() // and so are some restores
		c.startMember(c.members[0])
		c.startMember(c.members[2])
		c.requireNothingLost()
		require.Equal(t, []int{8, 8, 4}, []int{restores[1].peakNow(), writes[1].peakNow(), downloads[3].peakNow()})
	})
}

func (g *gauge) peakNow() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.peak
}

func TestLackOfFileDescriptorsIsNotReportedAsDamage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 1, 2, server.GroupOptions{SnapshotKeepBytes: 1}).startAll()
		c.compactAll()
		m := c.members[0]
		m.stop()
		var exhausted atomic.Bool
		exhausted.Store(true)
		c.stores[m.id].openErr.Store(raft.GroupID(2), func(raft.SnapshotMeta) error {
			if exhausted.Load() {
				return syscall.EMFILE
			}
			return nil
		})
		c.startMember(m)
		time.Sleep(time.Second)
		err := m.server.GroupErr(2)
		require.ErrorContains(t, err, "raise the limit on open files")
		require.NotErrorIs(t, err, persistentlog.ErrDamaged)
		require.NoError(t, m.server.GroupErr(1))
		m.stop()
		exhausted.Store(false)
		c.startAll().requireNothingLost()
	})
}
