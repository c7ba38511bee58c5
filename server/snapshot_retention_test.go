package server_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
)

// slowDownloads makes a server fetch its snapshots in small chunks, and records which ones it has begun.
type slowDownloads struct {
	transport.Transport
	mu     sync.Mutex
	begun  map[raft.Index]bool
	chunks int
	before func(ctx context.Context, chunk int) error // delays or fails a request
}

func (d *slowDownloads) FetchChunk(ctx context.Context, from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	d.mu.Lock()
	d.chunks++
	number := d.chunks
	d.mu.Unlock()
	if err := d.before(ctx, number); err != nil {
		return transport.Chunk{}, err
	}
	r.BytesMax = int(r.Snapshot.Size/4) + 1
	chunk, err := d.Transport.FetchChunk(ctx, from, r)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil {
		d.begun[r.Snapshot.Index] = true
	}
	return chunk, err
}

func (d *slowDownloads) snapshots() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.begun)
}

func pauseUnlessCancelled(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// fetchDuringWrites restarts a follower that needs a snapshot, and writes 100 bytes a second for the given time. Each
// chunk request first calls before.
func fetchDuringWrites(c *cluster, seconds int, before func(context.Context, int) error) (*member, *slowDownloads) {
	away := c.others(c.leader())[0]
	away.stop()
	time.Sleep(10 * time.Second)
	c.outgrowLog()
	downloads := &slowDownloads{begun: make(map[raft.Index]bool), before: before}
	limits := c.options
	c.options = func(o *server.Options) {
		limits(o)
		downloads.Transport, o.Transport = o.Transport, downloads
	}
	away.start()
	for k := range seconds {
		c.propose(fmt.Sprint(k, strings.Repeat("x", 100)))
		time.Sleep(time.Second)
	}
	return away, downloads
}

func inMemoryAndOnDisk(t *testing.T, scenario func(*testing.T, *cluster)) {
	for name, kind := range map[string]func(*cluster){"memory": withSnapshotLimits(500, 1000), "disk": withSyncingLedgers} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) { scenario(t, newCluster(t, 3, kind).start()) })
		})
	}
}

func TestFollowerNeedsOneSnapshotHoweverMuchIsWrittenMeanwhile(t *testing.T) {
	slowtest.Mark(t)
	inMemoryAndOnDisk(t, func(t *testing.T, c *cluster) {
		away, downloads := fetchDuringWrites(c, 70, func(ctx context.Context, chunk int) error {
			switch {
			case chunk == 1:
				return nil
			case chunk > 2 && chunk < 30: // The connection fails for long enough to end the first attempts.
				return transport.ErrUnreachable
			}
			return pauseUnlessCancelled(ctx, 9*time.Second)
		})
		require.Equal(t, c.leader().status().Commit, away.status().Commit)
		require.Equal(t, 1, downloads.snapshots())
		c.outgrowLog()
	})
}

func TestStalledDownloadDoesNotHoldTheLog(t *testing.T) {
	slowtest.Mark(t)
	inMemoryAndOnDisk(t, func(t *testing.T, c *cluster) {
		_, downloads := fetchDuringWrites(c, 80, func(ctx context.Context, chunk int) error {
			if chunk < 3 {
				return pauseUnlessCancelled(ctx, time.Duration(chunk-1)*20*time.Second)
			}
			return pauseUnlessCancelled(ctx, time.Hour)
		})
		require.Equal(t, 1, downloads.snapshots())
		st := c.leader().status()
		require.Less(t, st.Next-st.First, raft.Index(30), "three times the 1,000 bytes to keep")
	})
}

// A download waits like this while other groups use all of the server's slots.
func TestDownloadThatBeginsLateGetsASnapshotThatTheLogFollows(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withSnapshotLimits(500, 1000)).start()
		slotFreeAt := time.Now().Add(70 * time.Second)
		away, downloads := fetchDuringWrites(c, 70, func(ctx context.Context, _ int) error {
			return pauseUnlessCancelled(ctx, time.Until(slotFreeAt))
		})
		require.Equal(t, c.leader().status().Commit, away.status().Commit)
		require.Equal(t, 1, downloads.snapshots())
	})
}

func TestBudgetOfSeveralGroupsWaitsForADownloadOnlyWhileItAdvances(t *testing.T) {
	slowtest.Mark(t)
	for _, stalls := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newGroupCluster(t, 3, 2, smallBudget).startAll()
			away := c.others(c.leader())[0]
			away.stop()
			time.Sleep(10 * time.Second)
			write := func(seconds int) {
				for range seconds {
					c.write(1, 1, 4000)
					time.Sleep(time.Second)
				}
			}
			write(30)
			downloads := &slowDownloads{begun: make(map[raft.Index]bool), before: func(ctx context.Context, chunk int) error {
				switch {
				case chunk == 1:
					return nil
				case stalls:
					return pauseUnlessCancelled(ctx, time.Hour)
				}
				return pauseUnlessCancelled(ctx, 12*time.Second)
			}}
			c.wrap = func(_ *member, o *server.Options) { downloads.Transport, o.Transport = o.Transport, downloads }
			c.startMember(away)
			write(70)
			require.Equal(t, 1, downloads.snapshots())
			require.Less(t, c.logBytes(c.leader()), 2*allowedBytes(2))
			if !stalls {
				c.requireNothingLost()
			}
		})
	}
}

// withoutEntries is a transport whose connection for entries to one server is not up yet.
type withoutEntries struct {
	transport.Transport
	to *atomic.Uint64
}

func (w withoutEntries) Send(messages []raft.Message) {
	w.Transport.Send(slices.DeleteFunc(slices.Clone(messages), func(m raft.Message) bool {
		return len(m.Blocks) > 0 && uint64(m.To) == w.to.Load()
	}))
}

func TestBudgetOfSeveralGroupsKeepsTheFirstEntriesAfterAQuickDownload(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		var cut atomic.Uint64
		downloads := &slowDownloads{begun: make(map[raft.Index]bool), before: func(context.Context, int) error { return nil }}
		c := newGroupCluster(t, 3, 2, smallBudget)
		c.wrap = func(_ *member, o *server.Options) { o.Transport = withoutEntries{o.Transport, &cut} }
		away := c.startAll().others(c.leader())[0]
		away.stop()
		time.Sleep(10 * time.Second)
		c.write(1, 1, 120_000)
		time.Sleep(10 * time.Second)

		cut.Store(uint64(away.id))
		c.wrap = func(_ *member, o *server.Options) { downloads.Transport, o.Transport = o.Transport, downloads }
		c.startMember(away)
		time.Sleep(2 * time.Second)
		require.Equal(t, 1, downloads.snapshots())
		c.write(1, 1, 120_000)
		time.Sleep(2 * time.Second)
		cut.Store(0)
		c.requireNothingLost()
		require.Equal(t, 1, downloads.snapshots())
	})
}

// lateChunks is a transport whose chunks arrive long after the leader has read them.
type lateChunks struct{ transport.Transport }

func (l lateChunks) FetchChunk(ctx context.Context, from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	chunk, err := l.Transport.FetchChunk(ctx, from, r)
	if err != nil {
		return chunk, err
	}
	return chunk, pauseUnlessCancelled(ctx, 2*time.Second)
}

func TestWitnessFinishesItsDownloadAlthoughTheLeaderTakesNewerSnapshots(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		c := newWitnessCluster(t, 3, withSnapshotLimits(500, 1000))
		others := c.options
		c.options = func(o *server.Options) {
			others(o)
			o.Transport = lateChunks{o.Transport}
		}
		_, _, witness := c.startThree()
		for range 20 {
			c.write(8)
			time.Sleep(500 * time.Millisecond)
		}
		require.Greater(t, witness.status().First, raft.Index(1))
	})
}
