package client_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/memnet"
)

// slowLink carries all connections of a client, which share its bandwidth. Like a tunnel, it accepts any amount from the
// client at once. It reads from a server only as fast as it delivers.
type slowLink struct {
	cluster        *testCluster
	bytesPerSecond int
	roundTrip      time.Duration
	dialSteps      int // how many round trips a dial takes; it reports progress after the second, as TLS does after TCP
	up, down       linkDirection
	cutAfter       atomic.Int64 // if not 0, the connection that takes down.bytes past this count is closed
}

type linkDirection struct {
	mu     sync.Mutex
	freeAt time.Time
	bytes  atomic.Int64
}

func (l *slowLink) client(o client.Options) *client.Client {
	o.Servers = []string{memnet.Address(1), memnet.Address(2), memnet.Address(3)}
	o.Dial, o.Seed = l.dial, 1
	return openClient(l.cluster.t, o)
}

func (l *slowLink) dial(ctx context.Context, address string) (net.Conn, error) {
	for step := range l.dialSteps {
		select {
		case <-time.After(l.roundTrip):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if step == 1 {
			progress.Note(ctx)
		}
	}
	server, err := l.cluster.net.DialAddress(ctx, address)
	if err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	l.carry(&l.up, far, server, 1<<12)
	l.carry(&l.down, server, far, 0)
	return near, nil
}

// carry moves packets in one direction. It buffers the given number of packets before the narrow part.
func (l *slowLink) carry(d *linkDirection, from, to net.Conn, buffered int) {
	type packet struct {
		data []byte
		at   time.Time
	}
	queued, flying := make(chan []byte, buffered), make(chan packet, 1<<10)
	l.cluster.serving.Go(func() {
		defer close(queued)
		buffer := make([]byte, 4<<10)
		for n, err := from.Read(buffer); err == nil; n, err = from.Read(buffer) {
			queued <- bytes.Clone(buffer[:n])
		}
	})
	l.cluster.serving.Go(func() {
		defer close(flying)
		for data := range queued {
			time.Sleep(d.reserve(time.Duration(len(data)) * time.Second / time.Duration(l.bytesPerSecond)))
			d.bytes.Add(int64(len(data)))
			if cut := l.cutAfter.Load(); cut != 0 && l.down.bytes.Load() > cut && l.cutAfter.Swap(0) != 0 {
				_ = from.Close()
			}
			flying <- packet{data, time.Now().Add(l.roundTrip / 2)}
		}
	})
	l.cluster.serving.Go(func() {
		defer to.Close()
		for p := range flying {
			time.Sleep(time.Until(p.at))
			if _, err := to.Write(p.data); err != nil {
				_ = from.Close()
			}
		}
	})
}

// reserve occupies the link for the given time, after all earlier packets. It returns the time until that is over.
func (d *linkDirection) reserve(took time.Duration) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.freeAt = time.Now().Add(max(0, time.Until(d.freeAt)) + took)
	return time.Until(d.freeAt)
}

const megabit = 125_000 // in bytes per second

// withSlowLink runs a story against a cluster that has a leader, with a context that ends a hanging call.
func withSlowLink(t *testing.T, l *slowLink, story func(ctx context.Context, t *testing.T)) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		require.NoError(t, h.client(client.Options{}).Barrier(ctx))
		l.cluster = h
		story(ctx, t)
	})
}

// forBothEngines runs a story with a plain client, and with one whose connections are multiplexed.
func forBothEngines(t *testing.T, story func(t *testing.T, view func(*client.Client) *client.Client)) {
	t.Run("plain", func(t *testing.T) { story(t, func(c *client.Client) *client.Client { return c }) })
	t.Run("multiplexed", func(t *testing.T) {
		story(t, func(c *client.Client) *client.Client { return c.Group(raft.DefaultGroup) })
	})
}

func TestLargeCommandCrossesANarrowLinkOnce(t *testing.T) {
	forBothEngines(t, func(t *testing.T, view func(*client.Client) *client.Client) {
		l := &slowLink{bytesPerSecond: megabit, roundTrip: 700 * time.Millisecond}
		withSlowLink(t, l, func(ctx context.Context, t *testing.T) {
			result, err := view(l.client(client.Options{})).Propose(ctx, make([]byte, 2<<20))
			require.NoError(t, err)
			require.Equal(t, "1", string(result))
			require.Less(t, l.up.bytes.Load(), int64(2<<20+20_000))
		})
	})
}

// Each connection gets far less than the 64 KiB in 10 s that a server demands without receipts.
func TestManyClientsShareANarrowLink(t *testing.T) {
	l := &slowLink{bytesPerSecond: megabit}
	withSlowLink(t, l, func(ctx context.Context, t *testing.T) {
		const clients, commandBytes = 24, 100_000
		failures := make(chan error, clients)
		for range clients {
			c := l.client(client.Options{})
			go func() {
				_, err := c.Propose(ctx, make([]byte, commandBytes))
				failures <- err
			}()
		}
		for range clients {
			require.NoError(t, <-failures)
		}
		require.Less(t, l.up.bytes.Load(), int64(clients*commandBytes*11/10))
	})
}

// The link carries less than the 256 KiB in 10 s that a server demands without receipts.
func TestLargeResultCrossesANarrowLinkOnce(t *testing.T) {
	slowtest.Mark(t)
	forBothEngines(t, func(t *testing.T, view func(*client.Client) *client.Client) {
		l := &slowLink{bytesPerSecond: megabit / 6, roundTrip: 700 * time.Millisecond}
		withSlowLink(t, l, func(ctx context.Context, t *testing.T) {
			result, err := view(l.client(client.Options{})).Query(ctx, []byte("large"))
			require.NoError(t, err)
			require.Len(t, result, largeResultBytes)
			require.Less(t, l.down.bytes.Load(), int64(largeResultBytes+50_000))
		})
	})
}

func TestEachStepOfADialHasItsOwnTimeout(t *testing.T) {
	forBothEngines(t, func(t *testing.T, view func(*client.Client) *client.Client) {
		l := &slowLink{bytesPerSecond: megabit, roundTrip: 900 * time.Millisecond, dialSteps: 5}
		withSlowLink(t, l, func(ctx context.Context, t *testing.T) {
			c := view(l.client(client.Options{}))
			require.NoError(t, c.Barrier(ctx))
			_, err := c.Backup(ctx, io.Discard, client.BackupOptions{})
			require.NoError(t, err)
		})
	})
}

func TestDistantReaderStaysWithItsServer(t *testing.T) {
	forBothEngines(t, func(t *testing.T, view func(*client.Client) *client.Client) {
		l := &slowLink{bytesPerSecond: megabit, roundTrip: 700 * time.Millisecond}
		withSlowLink(t, l, func(ctx context.Context, t *testing.T) {
			c := view(l.client(client.Options{ReadFrom: client.ReadAny}))
			const queries, queryBytes = 10, 10_000
			for range queries {
				_, err := c.Query(ctx, make([]byte, queryBytes))
				require.NoError(t, err)
			}
			require.Less(t, l.up.bytes.Load(), int64((queries+1)*queryBytes))
		})
	})
}

// proposeLarge adds about the given number of bytes to the log and to the state.
func proposeLarge(ctx context.Context, h *testCluster, size int) {
	_, err := h.client(client.Options{}).Propose(ctx, bytes.Repeat([]byte("x"), size))
	require.NoError(h.t, err)
}

func TestLogFollowerWaitsForABatchThatKeepsArriving(t *testing.T) {
	l := &slowLink{bytesPerSecond: megabit / 6}
	withSlowLink(t, l, func(ctx context.Context, t *testing.T) {
		proposeLarge(ctx, l.cluster, 1<<20)
		follower := l.client(client.Options{}).FollowLog(client.LogPosition{}, client.FollowOptions{})
		defer follower.Close()
		for batch := (client.LogBatch{}); batch.Through.IsZero(); {
			var err error
			batch, err = follower.Next(ctx)
			require.NoError(t, err)
		}
		require.InEpsilon(t, 1<<20, l.down.bytes.Load(), 0.1)
	})
}

func TestBackupResumesAfterALossLateInAPart(t *testing.T) {
	slowtest.Mark(t)
	l := &slowLink{bytesPerSecond: megabit / 7}
	withSlowLink(t, l, func(ctx context.Context, t *testing.T) {
		proposeLarge(ctx, l.cluster, 1<<20)
		l.cutAfter.Store(850_000)
		_, err := l.client(client.Options{}).Backup(ctx, io.Discard, client.BackupOptions{})
		require.NoError(t, err)
		require.Zero(t, l.cutAfter.Load())
	})
}

func TestRollbackUploadsOverANarrowLinkOnce(t *testing.T) {
	l := &slowLink{bytesPerSecond: megabit / 4, roundTrip: 700 * time.Millisecond}
	withSlowLink(t, l, func(ctx context.Context, t *testing.T) {
		proposeLarge(ctx, l.cluster, 600_000)
		var file bytes.Buffer
		info, err := l.cluster.client(client.Options{}).Backup(ctx, &file, client.BackupOptions{})
		require.NoError(t, err)
		_, err = l.client(client.Options{}).RollbackToEntry(ctx, bytes.NewReader(file.Bytes()), info.Last, client.RollbackOptions{})
		require.NoError(t, err)
		require.InEpsilon(t, 600_000, l.up.bytes.Load(), 0.1)
	})
}
