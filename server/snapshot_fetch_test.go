package server

import (
	"bytes"
	"context"
	"hash/crc32"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/statestream"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport"
)

// offeredFetch is the job with which a follower fetches a snapshot.
type offeredFetch struct {
	*replica.FetchJob
	follower *replica.Replica
}

// offerSnapshot starts a follower, and returns the job that it makes of a leader's offer.
func offerSnapshot(t *testing.T, files persistentlog.Snapshots, leader raft.ServerID, meta raft.SnapshotMeta) offeredFetch {
	voters := []raft.Member{{ID: 1, Store: raft.StoreID{1}}, {ID: 2, Store: raft.StoreID{2}}, {ID: 3, Store: raft.StoreID{3}}}
	log := memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 3, Store: raft.StoreID{3}})
	bootstrap := raft.Birth{Membership: raft.Membership{Voters: voters}, Complete: true}
	require.NoError(t, log.Save([]persistentlog.Update{{Group: meta.Group, Birth: &bootstrap, Hard: &raft.HardState{Term: 1}}}))
	shared, err := replica.NewShared(replica.Config{Log: log, Snapshots: files, Transport: instantTransport{}})
	require.NoError(t, err)
	follower, err := replica.New(shared, replica.GroupOptions{ID: meta.Group, StateMachine: kv.New()}, time.Hour)
	require.NoError(t, err)
	meta.Membership = bootstrap.Membership
	work := follower.Turn(time.Hour, &replica.Inputs{Messages: []raft.Message{{
		Type: raft.MessageSnapshotOffer, Group: meta.Group, From: leader, FromStore: raft.StoreID{byte(leader)}, To: 3, Term: 1, Snapshot: meta,
	}}})
	at := slices.IndexFunc(work.Jobs, func(j replica.Job) bool { return j.Lane() == replica.LaneFetch })
	require.GreaterOrEqual(t, at, 0, "%+v", work.Events)
	return offeredFetch{work.Jobs[at].(*replica.FetchJob), follower}
}

// failure returns the finished job to its follower, and returns the problem that the follower reports, or nil.
func (f offeredFetch) failure() error {
	for _, e := range f.follower.Turn(time.Hour, &replica.Inputs{Finished: []replica.Job{f.FetchJob}}).Events {
		if e.Kind == EventProblem {
			return e.Err
		}
	}
	return f.follower.Err()
}

// lateCancelTransport is a transport whose chunk requests return only some time after they were cancelled.
type lateCancelTransport struct {
	transport.Transport
	release chan struct{}
}

func (n lateCancelTransport) FetchChunk(ctx context.Context, from raft.Member, _ transport.ChunkRequest) (transport.Chunk, error) {
	if from.ID == 2 {
		return transport.Chunk{}, transport.ErrChunkRefused
	}
	<-ctx.Done()
	<-n.release
	return transport.Chunk{}, ctx.Err()
}

func TestFetchWaitsForTheCancelledFetchBeforeIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		files, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
		require.NoError(t, err)
		network := lateCancelTransport{release: make(chan struct{})}
		s := &Server{clock: systemClock{}, options: Options{Transport: network, Snapshots: files}}
		g := &group{s: s, inbox: newTestInbox(t)}
		g.state.Store(groupRunning) // prevents turns
		meta := raft.SnapshotMeta{Group: 1, Index: 9, Term: 1, Size: 4 * transport.ChunkBytesMax}
		var jobs []offeredFetch
		for from := range raft.ServerID(2) { // two leaders offer the same snapshot, one after the other
			j := offerSnapshot(t, files, from+1, meta)
			if from > 0 {
				jobs[0].Cancel()
			}
			s.startFetch(g, j.FetchJob)
			synctest.Wait()
			jobs = append(jobs, j)
		}
		close(network.release)
		synctest.Wait()
		s.pool.close()
		s.pool.done.Wait()
		require.ErrorIs(t, jobs[0].failure(), context.Canceled)
		require.ErrorIs(t, jobs[1].failure(), transport.ErrChunkRefused, "it came to ask, and did not find the other one writing")
		require.NoError(t, files.Close())
	})
}

// blockedSnapshots is a snapshot store whose writes block until the test releases them.
type blockedSnapshots struct {
	persistentlog.Snapshots
	writes chan struct{}
}

func (d blockedSnapshots) Create(meta raft.SnapshotMeta) (persistentlog.SnapshotWriter, error) {
	w, err := d.Snapshots.Create(meta)
	return blockedWriter{w, d.writes}, err
}

type blockedWriter struct {
	persistentlog.SnapshotWriter
	writes chan struct{}
}

func (w blockedWriter) Write(p []byte) (int, error) {
	<-w.writes
	return w.SnapshotWriter.Write(p)
}

// instantTransport is a transport that returns every chunk immediately.
type instantTransport struct {
	transport.Transport
	stream  []byte
	fetched *atomic.Int64
}

func (n instantTransport) FetchChunk(_ context.Context, _ raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	b := n.stream[r.Offset : r.Offset+int64(r.BytesMax)]
	n.fetched.Add(int64(len(b)))
	return transport.Chunk{Offset: r.Offset, Bytes: b}, nil
}

// A fetch must keep downloading while the disk is busy, but must not hold the whole snapshot in memory.
func TestFetchBuffersUpToALimitWhileTheDiskIsBusy(t *testing.T) {
	for _, cancelled := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			files, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
			require.NoError(t, err)
			stream := bytes.Repeat([]byte("oarlock "), 3*statestream.WindowBytes/8)
			network := instantTransport{stream: stream, fetched: new(atomic.Int64)}
			disk := blockedSnapshots{files, make(chan struct{})}
			s := &Server{clock: systemClock{}, options: Options{Transport: network}}
			g := &group{s: s, inbox: newTestInbox(t)}
			g.state.Store(groupRunning) // prevents turns
			meta := raft.SnapshotMeta{
				Group: 1, Index: 9, Term: 1, Size: int64(len(stream)), Checksum: crc32.Checksum(stream, crc32.MakeTable(crc32.Castagnoli)),
			}
			j := offerSnapshot(t, disk, 2, meta)
			s.startFetch(g, j.FetchJob)
			synctest.Wait()
			require.InDelta(t, statestream.WindowBytes, network.fetched.Load(), transport.ChunkBytesMax)
			if cancelled {
				j.Cancel()
			}
			close(disk.writes)
			s.pool.close()
			s.pool.done.Wait()
			require.NoError(t, j.Err())
			all, err := files.List(1)
			require.NoError(t, err)
			if cancelled {
				require.ErrorIs(t, j.failure(), context.Canceled)
				require.Empty(t, all)
			} else {
				require.NoError(t, j.failure())
				require.Len(t, all, 1)
			}
			require.NoError(t, files.Close())
		})
	}
}

// firstChunkLostTransport never answers the first request, and returns all other chunks immediately.
type firstChunkLostTransport struct {
	instantTransport
	stuck *atomic.Bool
}

func (n firstChunkLostTransport) FetchChunk(ctx context.Context, from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	if r.Offset == 0 && n.stuck.CompareAndSwap(false, true) {
		<-ctx.Done()
		return transport.Chunk{}, ctx.Err()
	}
	return n.instantTransport.FetchChunk(ctx, from, r)
}

func TestFetchBuffersUpToALimitWhileAChunkIsMissing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		files, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
		require.NoError(t, err)
		stream := bytes.Repeat([]byte("oarlock "), 3*statestream.WindowBytes/8)
		network := firstChunkLostTransport{instantTransport{stream: stream, fetched: new(atomic.Int64)}, new(atomic.Bool)}
		s := &Server{clock: systemClock{}, options: Options{Transport: network}}
		g := &group{s: s, inbox: newTestInbox(t)}
		g.state.Store(groupRunning) // prevents turns
		meta := raft.SnapshotMeta{
			Group: 1, Index: 9, Term: 1, Size: int64(len(stream)), Checksum: crc32.Checksum(stream, crc32.MakeTable(crc32.Castagnoli)),
		}
		j := offerSnapshot(t, files, 2, meta)
		s.startFetch(g, j.FetchJob)
		synctest.Wait()
		require.InDelta(t, statestream.WindowBytes, network.fetched.Load(), transport.ChunkBytesMax)
		<-j.Context().Done() // the job ends after the first request has timed out and been retried
		s.pool.close()
		s.pool.done.Wait()
		require.NoError(t, j.Err())
		require.NoError(t, j.failure())
		all, err := files.List(1)
		require.NoError(t, err)
		require.Len(t, all, 1)
		require.NoError(t, files.Close())
	})
}

// linkTransport returns chunks over a link with a queue. A chunk uses the link even if its request was cancelled.
type linkTransport struct {
	instantTransport
	roundTrip time.Duration
	rate      func(sent int64) (bytesPerSecond int64)

	mu       sync.Mutex
	freeAt   time.Time
	queueMax time.Duration
}

func (n *linkTransport) FetchChunk(ctx context.Context, from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	n.mu.Lock()
	queue := max(0, time.Until(n.freeAt)) + time.Duration(r.BytesMax)*time.Second/time.Duration(n.rate(n.fetched.Load()))
	n.freeAt, n.queueMax = time.Now().Add(queue), max(n.queueMax, queue)
	chunk, err := n.instantTransport.FetchChunk(ctx, from, r)
	n.mu.Unlock()
	select {
	case <-time.After(queue + n.roundTrip):
		return chunk, err
	case <-ctx.Done():
		return transport.Chunk{}, ctx.Err()
	}
}

// fetchAll fetches one snapshot for each of several groups at once, and returns the virtual time that this has taken.
func (n *linkTransport) fetchAll(t *testing.T, groups, size int) time.Duration {
	files, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
	require.NoError(t, err)
	n.stream, n.fetched = make([]byte, size), new(atomic.Int64)
	checksum := crc32.Checksum(n.stream, crc32.MakeTable(crc32.Castagnoli))
	s := &Server{clock: systemClock{}, options: Options{Transport: n}}
	began := time.Now()
	var jobs []offeredFetch
	for id := range raft.GroupID(groups) {
		g := &group{s: s, inbox: newTestInbox(t)}
		g.state.Store(groupRunning) // prevents turns
		meta := raft.SnapshotMeta{Group: id + 1, Index: 9, Term: 1, Size: int64(size), Checksum: checksum}
		jobs = append(jobs, offerSnapshot(t, files, 2, meta))
		s.startFetch(g, jobs[id].FetchJob)
	}
	for _, j := range jobs {
		<-j.Context().Done()
	}
	took := time.Since(began)
	s.pool.close()
	s.pool.done.Wait()
	require.NoError(t, files.Close())
	for _, j := range jobs {
		require.NoError(t, j.failure())
	}
	require.EqualValues(t, groups*size, n.fetched.Load(), "each byte crosses the link once")
	return took
}

func TestSnapshotsCrossALinkOnceAndAtNearlyItsSpeed(t *testing.T) {
	for _, link := range []struct{ groups, size, rate int }{{1, 5 << 20, 125_000}, {6, 3 << 20, 125_000}, {1, 24 << 20, 1_000_000}} {
		bubble.Test(t, func(t *testing.T) {
			n := &linkTransport{roundTrip: 700 * time.Millisecond, rate: func(int64) int64 { return int64(link.rate) }}
			took := n.fetchAll(t, link.groups, link.size)
			require.Greater(t, float64(link.groups*link.size)/took.Seconds(), 0.9*float64(link.rate), "%+v", link)
			require.Less(t, n.queueMax, 3*chunkDuration, "%+v", link)
		})
	}
}

func TestChunksAreNotRequestedAgainWhenALinkBecomesNarrow(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := &linkTransport{rate: func(sent int64) int64 {
			if sent < 6<<20 {
				return 100_000_000
			}
			return 125_000
		}}
		n.fetchAll(t, 2, 8<<20)
		require.Greater(t, n.queueMax, chunkTimeout)
	})
}
