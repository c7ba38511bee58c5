package node_test

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

var (
	powerCuts = flag.Int("powercuts", 6, "the number of power cuts in TestSnapshotsOnDemandSurvivePowerCuts")
	cutSeed   = flag.Uint64("powercuts.seed", 1, "the seed of these power cuts")
)

// powerSupply copies the disk at a chosen write, as a power cut at that moment would leave it. The servers keep running
// on the original, which is then discarded.
type powerSupply struct {
	disk         *vfs.MemFS
	config       vfs.CrashCloneCfg
	acknowledged *atomic.Uint64
	writesLeft   atomic.Int64

	cut           chan struct{}
	after         *vfs.MemFS
	countAtTheCut uint64
}

func (p *powerSupply) String() string { return "power supply" }

func (p *powerSupply) MaybeError(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && p.writesLeft.Add(-1) == 0 {
		p.countAtTheCut = p.acknowledged.Load()
		p.after = p.disk.CrashClone(p.config)
		close(p.cut)
	}
	return nil
}

// The machine stores the numbers from 1 on, each under its own key. A command adds a number if that is the next one, and
// returns how many there are. A lost or skipped entry therefore leaves a gap for good.
func addNumber(tx *pebblestate.Tx, e statemachine.Entry) []byte {
	if binary.BigEndian.Uint64(e.Command) == uint64(tx.Len())+1 {
		tx.Set(e.Command[:8], e.Command[:100])
	}
	return binary.BigEndian.AppendUint64(nil, uint64(tx.Len()))
}

func countNumbers(v *pebblestate.View, _ []byte) ([]byte, error) {
	count := uint64(0)
	for key := range v.Scan(nil, nil) {
		count++
		if binary.BigEndian.Uint64(key) != count {
			return nil, fmt.Errorf("number %d is missing", count)
		}
	}
	return binary.BigEndian.AppendUint64(nil, count), nil
}

type torturedServer struct {
	*server.Server
	files    *persistentlog.Files
	close    func() error
	wasAhead bool // at the start, the database had a state that the log lacked
}

func tortureIdentity(id raft.ServerID) persistentlog.Identity {
	return persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: id, Store: raft.StoreID{byte(id)}}
}

func openTortured(t *testing.T, fs vfs.FS, net *memnet.Network, id raft.ServerID, run int, mayLackState bool) *torturedServer {
	machine, err := pebblestate.Open(fmt.Sprint("state", id), pebblestate.Options{
		Name: "numbers", Apply: addNumber, Query: countNumbers, FS: fs, CacheBytes: 1 << 20,
	})
	require.NoError(t, err)
	log, err := seglog.Open(fmt.Sprint("log", id), seglog.Options{FS: fs, SegmentBytes: 64 << 10})
	require.NoError(t, err)
	dir, err := vfsdir.New(fs, fmt.Sprint("snapshots", id))
	require.NoError(t, err)
	files, err := persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: dir, PieceBytes: 4096, SyncBytes: 8192})
	require.NoError(t, err)
	isAhead := false
	if !mayLackState { // Another server's snapshot would hide the loss.
		isAhead = requireStateAtPointer(t, machine, log, files)
	}
	identity := tortureIdentity(id)
	s, err := server.Open(server.Options{
		Log: log, Snapshots: files, Seed: uint64(run)<<8 | uint64(id),
		Transport: net.Transport(transport.Local{Cluster: identity.Cluster, Server: id, Store: identity.Store, Run: raft.RunID(run<<8) + raft.RunID(id)}),
		Group: server.GroupOptions{
			ID: raft.DefaultGroup, StateMachine: machine, SnapshotLogBytes: 4000, SnapshotKeepBytes: 4000,
			Founders: []raft.Member{{ID: 1, Address: memnet.Address(1)}, {ID: 2, Address: memnet.Address(2)}, {ID: 3, Address: memnet.Address(3)}},
		},
	})
	require.NoError(t, err)
	return &torturedServer{s, files, func() error { return errors.Join(s.CloseNow(), machine.Close(), files.Close()) }, isAhead}
}

// requireStateAtPointer checks that the database or a snapshot file has the state to which the log points.
func requireStateAtPointer(t *testing.T, machine statemachine.Durable, log persistentlog.PersistentLog, files *persistentlog.Files) (isAhead bool) {
	stored, _, err := machine.Load()
	require.NoError(t, err)
	loaded, err := log.Load(raft.DefaultGroup)
	require.NoError(t, err)
	if pointer := loaded.Snapshot; stored < uint64(pointer.Index) {
		file, err := files.Open(pointer, 0)
		require.NoError(t, err, "the database is at entry %d, and the log points to entry %d", stored, pointer.Index)
		require.NoError(t, file.Close())
	}
	return stored >= uint64(loaded.Next)
}

// tortureRun is one process run of a cluster whose servers all lose power at the same moment.
type tortureRun struct {
	t            *testing.T
	servers      []*torturedServer
	acknowledged atomic.Uint64
}

// await repeats attempt until it succeeds. It fails if a server stops.
func (c *tortureRun) await(what string, attempt func(ctx context.Context) error) {
	retries := time.NewTicker(5 * time.Millisecond)
	defer retries.Stop()
	for deadline := time.Now().Add(time.Minute); ; <-retries.C {
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		err := attempt(ctx)
		cancel()
		if err == nil {
			return
		}
		for _, s := range c.servers {
			require.NoError(c.t, s.Err())
		}
		require.True(c.t, time.Now().Before(deadline), "%s: %v", what, err)
	}
}

func (c *tortureRun) write() {
	command := binary.BigEndian.AppendUint64(make([]byte, 0, 1000), c.acknowledged.Load()+1)[:1000]
	c.await("write", func(ctx context.Context) (err error) {
		for _, s := range c.servers {
			var result []byte
			if result, err = s.Propose(ctx, raft.DefaultGroup, command); err == nil {
				count := binary.BigEndian.Uint64(result)
				require.Greater(c.t, count, c.acknowledged.Load(), "acknowledged writes are lost")
				c.acknowledged.Store(count)
				break
			}
		}
		return err
	})
}

func (c *tortureRun) requireAllNumbers() {
	for _, s := range c.servers {
		c.await("read", func(ctx context.Context) error {
			result, err := s.Query(ctx, raft.DefaultGroup, nil)
			if err == nil {
				require.GreaterOrEqual(c.t, binary.BigEndian.Uint64(result), c.acknowledged.Load())
			}
			return err
		})
	}
}

// Three servers with the default log and the state machine on Pebble share a disk that loses power. Server 3 is often down, and
// sometimes loses its database, so it needs snapshots while the power fails.
func TestSnapshotsOnDemandSurvivePowerCuts(t *testing.T) {
	t.Parallel()
	t.Logf("seed %d", *cutSeed)
	r, disk, c := rand.New(rand.NewPCG(*cutSeed, 76)), vfs.NewCrashableMem(), &tortureRun{t: t}
	for id := raft.ServerID(1); id <= 3; id++ {
		require.NoError(t, seglog.Format(fmt.Sprint("log", id), tortureIdentity(id), seglog.Options{FS: disk, SegmentBytes: 64 << 10}))
	}
	for run := 0; run <= *powerCuts; run++ {
		if run > 0 && r.IntN(4) == 0 {
			require.NoError(t, disk.RemoveAll("state3"))
		}
		disk = c.runUntilPowerCut(disk, r, run)
	}
}

func (c *tortureRun) runUntilPowerCut(disk *vfs.MemFS, r *rand.Rand, run int) *vfs.MemFS {
	power := &powerSupply{disk: disk, acknowledged: &c.acknowledged, cut: make(chan struct{})}
	power.config = vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * r.IntN(2), RNG: rand.New(rand.NewPCG(r.Uint64(), 0))}
	last, count, net := run == *powerCuts, 3, memnet.New(r.Uint64())
	if run > 0 && !last && r.IntN(3) == 0 {
		count = 2
	}
	c.servers = nil
	for id := range raft.ServerID(count) {
		c.servers = append(c.servers, openTortured(c.t, errorfs.Wrap(disk, power), net, id+1, run, id+1 == 3))
	}
	var requests sync.WaitGroup
	defer func() {
		for _, s := range c.servers {
			require.NoError(c.t, s.close())
		}
		requests.Wait()
	}()
	if run == 0 || last {
		c.write()
		c.requireAllNumbers()
	}
	if last {
		c.requireCompactedWithoutFiles()
		return nil
	}
	for power.writesLeft.Store(1 + r.Int64N(int64(100<<r.IntN(4)))); ; {
		select {
		case <-power.cut:
			c.acknowledged.Store(power.countAtTheCut)
			return power.after
		default:
		}
		if s := c.servers[r.IntN(count)]; r.IntN(40) == 0 {
			// The call fails if the server closes first.
			requests.Go(func() { _ = s.TakeSnapshot(context.Background(), raft.DefaultGroup) })
		}
		c.write()
	}
}

func (c *tortureRun) requireCompactedWithoutFiles() {
	for _, s := range c.servers {
		c.await("compaction", func(context.Context) error {
			c.write()
			status, _ := s.GroupStatus(raft.DefaultGroup)
			if list, err := s.files.List(raft.DefaultGroup); len(list) > 0 || status.First == 1 || err != nil {
				return errors.Join(err, fmt.Errorf("server %d has %d snapshots and a log from entry %d", status.ID, len(list), status.First))
			}
			return nil
		})
	}
}

// switchCut cuts the power of one server at a chosen write, counted from the first one for the record of a stream. All
// later writes fail.
type switchCut struct {
	disk   *vfs.MemFS
	config vfs.CrashCloneCfg

	mu         sync.Mutex
	writesLeft int
	counting   bool
	isLast     bool // the record was being deleted, so the switch has no later point
	after      *vfs.MemFS
}

func (p *switchCut) String() string { return "power cut during a switch" }

func (p *switchCut) MaybeError(op errorfs.Op) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpFileClose {
		return nil
	}
	isRecord := strings.Contains(op.Path, apply.InstallRecord)
	p.counting = p.counting || isRecord && op.Kind != errorfs.OpRemove
	if p.counting && p.after == nil {
		p.writesLeft--
		p.isLast = isRecord && op.Kind == errorfs.OpRemove && strings.HasSuffix(op.Path, ".record")
		if p.writesLeft == 0 || p.isLast {
			p.after = p.disk.CrashClone(p.config)
		}
	}
	if p.after != nil {
		return errorfs.ErrInjected
	}
	return nil
}

func (p *switchCut) awaitCut(t *testing.T) {
	require.Eventually(t, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.after != nil
	}, time.Minute, time.Millisecond)
}

// Server 3 falls behind, gets a stream, and loses power at each write in turn, from the record to its deletion.
func TestStreamSurvivesAPowerCutAtEveryWriteOfItsSwitch(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	r, net, c := rand.New(rand.NewPCG(*cutSeed, 141)), memnet.New(*cutSeed), &tortureRun{t: t}
	var disk *vfs.MemFS
	for id := raft.ServerID(1); id <= 3; id++ {
		disk = vfs.NewCrashableMem()
		require.NoError(t, seglog.Format(fmt.Sprint("log", id), tortureIdentity(id), seglog.Options{FS: disk, SegmentBytes: 64 << 10}))
		c.servers = append(c.servers, openTortured(t, disk, net, id, 0, false))
	}
	defer func() {
		for _, s := range c.servers {
			require.NoError(t, s.close())
		}
	}()
	c.write()
	c.requireAllNumbers()
	finishedAtStart := 0
	for round, isLast := 1, false; !isLast; round++ {
		c.leaveThirdBehind()
		power := &switchCut{disk: disk, writesLeft: (round + 1) / 2}
		power.config = vfs.CrashCloneCfg{UnsyncedDataPercent: 100 * (round % 2), RNG: rand.New(rand.NewPCG(r.Uint64(), 0))}
		cut := openTortured(t, errorfs.Wrap(disk, power), net, 3, 2*round, false)
		power.awaitCut(t)
		_ = cut.close() // It reports the power cut.
		disk, isLast = power.after, power.isLast
		c.servers = append(c.servers, openTortured(t, disk, net, 3, 2*round+1, false))
		if c.servers[2].wasAhead {
			finishedAtStart++
		}
		c.write()
		c.requireAllNumbers()
	}
	require.Positive(t, finishedAtStart, "no cut fell between the switch and the pointer")
}

// leaveThirdBehind stops server 3, and writes until the others have deleted the entries that it needs.
func (c *tortureRun) leaveThirdBehind() {
	third := c.servers[2]
	c.await("a heartbeat response, after which the leader forgets the failed streams", func(context.Context) error {
		for _, s := range c.servers {
			status, _ := s.GroupStatus(raft.DefaultGroup)
			lags := func(p raft.ProgressStatus) bool { return p.Applied < status.Commit }
			if status.Role == raft.RoleLeader && !slices.ContainsFunc(status.Progress, lags) {
				return nil
			}
		}
		return errors.New("a member lags")
	})
	c.servers = c.servers[:2]
	require.NoError(c.t, third.close())
	behind, _ := third.GroupStatus(raft.DefaultGroup)
	for _, s := range c.servers {
		c.await("compaction", func(context.Context) error {
			for range 5 {
				c.write()
			}
			if status, _ := s.GroupStatus(raft.DefaultGroup); status.First <= behind.Next+1 {
				return fmt.Errorf("server %d still has entry %d", status.ID, behind.Next)
			}
			return nil
		})
	}
}
