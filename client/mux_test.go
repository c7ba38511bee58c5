package client_test

import (
	"context"
	"errors"
	"net"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func heapBytes() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestTenThousandIdleGroupsShareConnectionsAndCostLittle(t *testing.T) {
	slowtest.Mark(t)
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		const groups = 10_000
		f.leader = "s2"
		c := openClient(t, client.Options{Servers: []string{"down", "s1", "s2"}, Dial: f.Dial})
		before, goroutines, done := heapBytes(), runtime.NumGoroutine(), make(errorsTo, groups)
		for id := range raft.GroupID(groups) {
			_, err := c.Group(id+1).Submit(client.OpPropose, []byte("a"), done)
			require.NoError(t, err)
		}
		for range groups {
			require.NoError(t, <-done)
		}
		time.Sleep(5 * time.Second)
		require.Equal(t, groups, f.count("a"))
		require.Empty(t, client.BusyGroups(c))
		f.mu.Lock()
		clear(f.sessions)
		conns, requests := len(f.conns), f.requests
		f.mu.Unlock()
		require.Equal(t, 2, conns)
		require.Less(t, runtime.NumGoroutine()-goroutines, 20)
		perGroup := (heapBytes() - before) / groups
		t.Log("bytes for each group:", perGroup)
		require.Less(t, perGroup, int64(6<<10))

		time.Sleep(time.Minute)
		f.mu.Lock()
		defer f.mu.Unlock()
		require.Less(t, f.requests-requests, 40, "only the member list is refreshed")
	})
}

// errorsTo is a Completion that passes on the errors of calls.
type errorsTo chan error

func (e errorsTo) Complete(_ []byte, err error) { e <- err }

// serveWithLimits is a server that never answers the queries of groups above 1. Like a real one, it stops reading at its
// limits.
func serveWithLimits(conn net.Conn, requestsMax, bytesMax int) {
	r := wire.NewClientReader(conn, 4<<20, true)
	for requests, bytes := 0, 0; requests < requestsMax && bytes < bytesMax; {
		raw, err := r.Buffered()
		if err != nil || raw == nil && r.Fill() != nil {
			return
		} else if raw == nil {
			continue
		}
		switch request, _, _ := wire.ParseClientRequest(raw); {
		case request.Method == wire.MethodHello:
			out, _ := wire.AppendClientValue(nil, request.ID, wire.ClientHello{Version: 1, Feed: true, Cluster: make([]byte, 16), Server: 1, OutstandingMax: requestsMax})
			_, _ = conn.Write(out)
		case request.Group > 1:
			requests, bytes = requests+1, bytes+len(request.Body)+128
		default:
			_, _ = conn.Write(wire.AppendClientIndexed(nil, request.ID, 0, nil))
		}
	}
}

func TestGroupsWhoseCallsHangDoNotBlockTheOthers(t *testing.T) {
	for _, body := range [][]byte{nil, make([]byte, 1<<20)} {
		bubble.Test(t, func(t *testing.T) {
			dials := 0
			c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: func(context.Context, string) (net.Conn, error) {
				near, far := net.Pipe()
				go serveWithLimits(far, 256, 16<<20)
				dials++
				return near, nil
			}})
			require.NoError(t, c.Group(1).Barrier(t.Context()))
			for id := raft.GroupID(2); id < 40; id++ {
				for i := range 300 {
					h, err := c.Group(id).Submit(client.OpQuery, body, make(errorsTo, 1))
					require.NoError(t, err)
					if i%2 == 0 { // the server still works on a cancelled call
						require.NoError(t, c.Cancel(h, context.Canceled))
					}
				}
			}
			time.Sleep(10 * time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond) // virtual
			defer cancel()
			_, err := c.Group(1).Query(ctx, []byte("q"))
			require.NoError(t, err)
			require.Equal(t, 1, dials)
		})
	}
}

func TestGroupClientEndsWithItsParentOnly(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		one := c.Group(2)
		require.Same(t, c.Group(3), one.Group(3))
		require.Same(t, c.Group(1), c.Group(0))
		require.NoError(t, one.Close())
		_, err := one.Propose(t.Context(), []byte("a"))
		require.NoError(t, err)

		f.mu.Lock()
		f.hung = true
		f.mu.Unlock()
		done := make(errorsTo, 1)
		_, err = one.Submit(client.OpPropose, []byte("b"), done)
		require.NoError(t, err)
		require.NoError(t, c.Close())
		err = <-done
		require.True(t, errors.Is(err, client.ErrUnknown) && errors.Is(err, client.ErrClosed), err)
		require.ErrorIs(t, one.Barrier(t.Context()), client.ErrClosed)
		require.ErrorIs(t, c.Group(4).Barrier(t.Context()), client.ErrClosed)

		unused := openClient(t, client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		require.NoError(t, unused.Close())
		require.EqualValues(t, 2, unused.Group(2).ChosenGroup())
		require.ErrorIs(t, unused.Group(2).Barrier(t.Context()), client.ErrClosed)
	})
}

func TestGroupClientRefusesAnotherCluster(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1", "s2"}, Dial: f.Dial, Cluster: raft.ClusterID{9}})
		_, err := c.Group(2).Propose(t.Context(), []byte("a"))
		require.ErrorIs(t, err, client.ErrCluster)
	})
}

// The server only echoes, so this measures the client.
func BenchmarkCallsThroughGroups(b *testing.B) {
	for name, groups := range map[string]int{"plain": 0, "one group": 1, "1000 groups": 1000} {
		b.Run(name, func(b *testing.B) {
			c, err := client.New(client.Options{Servers: []string{"s1"}, Dial: newFakeCluster().Dial, Sessionless: true})
			require.NoError(b, err)
			clients := []*client.Client{c}
			if groups > 0 {
				clients = nil
			}
			for id := range groups {
				clients = append(clients, c.Group(raft.GroupID(id+1)))
			}
			b.ReportAllocs()
			b.ResetTimer()
			var callers sync.WaitGroup
			for first := range 128 {
				callers.Go(func() {
					for i, command := first, []byte("a"); i < b.N; i += 128 {
						if _, err := clients[i%len(clients)].Propose(context.Background(), command); err != nil {
							b.Error(err)
						}
					}
				})
			}
			callers.Wait()
			require.NoError(b, c.Close())
		})
	}
}
