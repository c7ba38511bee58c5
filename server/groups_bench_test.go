//go:build unix

package server_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

var (
	benchGroups   = flag.Int("groups", 1000, "number of groups in the benchmarks of many groups")
	benchElection = flag.Duration("groups.timeout", 0, "their minimum election timeout (0 selects the default)")
	benchHeap     = flag.String("groups.heap", "", "file for a heap profile of the idle groups")
)

// groupBench runs servers with many groups in this process: real files, a sync for every save, TCP on loopback.
type groupBench struct {
	b       *testing.B
	dir     string
	members []raft.Member
	servers []*server.Server
	files   []*persistentlog.Files
	leaders []atomic.Int32 // for each group, the server that has accepted its last command
	runs    int
}

func newGroupBench(b *testing.B, servers int) *groupBench {
	g := &groupBench{b: b, dir: b.TempDir(), leaders: make([]atomic.Int32, *benchGroups)}
	for k := range servers {
		g.members = append(g.members, raft.Member{ID: raft.ServerID(k + 1), Address: "127.0.0.1:0"})
		require.NoError(b, seglog.Format(g.path(k, "log"), g.identity(k), seglog.Options{}))
	}
	b.Cleanup(g.stop)
	return g
}

func (g *groupBench) path(k int, name string) string {
	return filepath.Join(g.dir, fmt.Sprint(name, k))
}

func (g *groupBench) identity(k int) persistentlog.Identity {
	return persistentlog.Identity{Cluster: clusterID, Server: raft.ServerID(k + 1), Store: raft.StoreID{byte(k + 1)}}
}

// start starts the servers, and returns when each group has executed a command.
func (g *groupBench) start() {
	g.runs++
	for k := range g.members {
		listener, err := net.Listen("tcp", g.members[k].Address)
		require.NoError(g.b, err)
		g.members[k].Address = listener.Addr().String()
		log, err := seglog.Open(g.path(k, "log"), seglog.Options{})
		require.NoError(g.b, err)
		files, err := persistentlog.OpenFiles(g.path(k, "snapshots"), persistentlog.FilesOptions{})
		require.NoError(g.b, err)
		id := g.identity(k)
		network, err := tcp.New(tcp.Options{Listener: listener, Local: transport.Local{
			Cluster: id.Cluster, Server: id.Server, Store: id.Store, Run: raft.RunID(10*g.runs + k), FrameBytesMax: 8 << 20, BlockBytesMax: 4 << 20,
		}})
		require.NoError(g.b, err)
		s, err := server.Open(server.Options{Log: log, Snapshots: files, Transport: network, CloseTimeout: time.Minute})
		require.NoError(g.b, err)
		g.servers, g.files = append(g.servers, s), append(g.files, files)
	}
	g.forAll(1, func(id raft.GroupID) (err error) {
		for _, s := range g.servers {
			o := server.GroupOptions{ID: id, StateMachine: new(tally), Founders: g.members, ElectionTimeoutMin: *benchElection}
			err = errors.Join(err, s.OpenGroup(o))
		}
		return err
	})
	g.forAll(256, g.write)
}

func (g *groupBench) stop() {
	for k, s := range g.servers {
		require.NoError(g.b, errors.Join(s.CloseNow(), g.files[k].Close()))
	}
	g.servers, g.files = nil, nil
}

func (g *groupBench) forAll(callers int, do func(raft.GroupID) error) {
	var next atomic.Int64
	var all sync.WaitGroup
	for range callers {
		all.Go(func() {
			for id := next.Add(1); id <= int64(*benchGroups); id = next.Add(1) {
				if err := do(raft.GroupID(id)); err != nil {
					g.b.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
}

var benchCommand = make([]byte, 128)

func (g *groupBench) write(id raft.GroupID) (err error) {
	leader := &g.leaders[id-1]
	for tries := range 6000 {
		k := leader.Load()
		if _, err = g.servers[k].Propose(context.Background(), id, benchCommand); err == nil {
			return nil
		}
		leader.Store((k + 1) % int32(len(g.servers)))
		if tries >= len(g.servers) {
			time.Sleep(20 * time.Millisecond)
		}
	}
	return err
}

func liveBytes() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // the second collection empties the pools
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc + m.StackInuse)
}

// BenchmarkOpenGroups measures the time until all groups serve, and what an idle replica holds.
func BenchmarkOpenGroups(b *testing.B) {
	for _, servers := range []int{1, 3} {
		b.Run(fmt.Sprint("servers=", servers), func(b *testing.B) {
			g := newGroupBench(b, servers)
			before, began := liveBytes(), time.Now()
			g.start()
			b.ReportMetric(time.Since(began).Seconds(), "s/first-start")
			for goroutines := 0; goroutines != runtime.NumGoroutine(); time.Sleep(2 * time.Second) { // records are still being written
				goroutines = runtime.NumGoroutine()
			}
			b.ReportMetric((liveBytes()-before)/float64(servers**benchGroups)/1024, "KiB/replica")
			b.ReportMetric(float64(runtime.NumGoroutine()), "goroutines")
			if *benchHeap != "" {
				file, err := os.Create(*benchHeap)
				require.NoError(b, err)
				require.NoError(b, errors.Join(pprof.WriteHeapProfile(file), file.Close()))
			}
			g.stop()
			began = time.Now()
			g.start()
			b.ReportMetric(time.Since(began).Seconds(), "s/restart")
		})
	}
}

// BenchmarkProposeToManyGroups spreads the commands of 256 callers over all groups of three servers.
func BenchmarkProposeToManyGroups(b *testing.B) {
	g := newGroupBench(b, 3)
	g.start()
	var next atomic.Uint64
	cpu, turns := cpuSeconds(), g.turns()
	runClients(b, 256, func() error { return g.write(raft.GroupID(1 + next.Add(1)%uint64(*benchGroups))) })
	b.StopTimer()
	b.ReportMetric((cpuSeconds()-cpu)*1e6/float64(b.N), "cpu-µs/op")
	b.ReportMetric(float64(g.turns()-turns)/float64(b.N), "turns/op")
}

func (g *groupBench) turns() (n uint64) {
	for _, s := range g.servers {
		n += server.CountTurns(s)
	}
	return n
}

// cpuSeconds returns the processor time of this process.
func cpuSeconds() float64 {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // it fails only for invalid arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()).Seconds()
}
