package views

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// A vault describes its rows, indexes and timers a second time in its fields, so a query can tell whether all are of one moment.
type vault struct {
	oarlock.Topics
	Boxes   oarlock.Table[int, vaultBox]
	Leases  oarlock.Timers
	Amounts [vaultKeys]int // 0 if there is no box
	Serial  int            // counts the commands
	Version int            // the migrations so far
	Bell    int
}

const vaultKeys = 150 // more than one node of a tree has

type vaultBox struct {
	Amount int
	Due    int64 // of its lease, or 0
}

var (
	byAmount  = oarlock.NewIndex(func(_ int, b vaultBox) []int { return []int{b.Amount} })
	byLeasing = oarlock.NewIndex(func(_ int, b vaultBox) []bool { return []bool{b.Due != 0} }) // no state declares it
)

func (s *vault) set(e oarlock.Entry, key, amount int, lease time.Duration) {
	s.Amounts[key] = amount
	s.Leases.Stop(strconv.Itoa(key))
	runtime.Gosched()
	if amount == 0 {
		s.Boxes.Delete(key)
		return
	}
	if lease > 0 {
		s.Leases.Set(e, strconv.Itoa(key), lease)
	}
	due, _ := s.Leases.Due(strconv.Itoa(key))
	s.Boxes.Put(key, vaultBox{amount, due})
}

var errVaultRefuses = errors.New("the command is undone")

func shuffleVault(s *vault, e oarlock.Entry, seed uint64) (int, error) {
	r := rand.New(rand.NewPCG(seed, 0))
	if r.IntN(60) == 0 {
		s.Boxes.Clear()
		s.Leases, s.Amounts = oarlock.Timers{}, [vaultKeys]int{}
	}
	for range 1 + r.IntN(12) {
		s.set(e, r.IntN(vaultKeys), r.IntN(6), time.Duration(r.IntN(3)*r.IntN(300))*time.Millisecond)
	}
	s.Changed("boxes")
	s.Serial++
	if r.IntN(8) == 0 {
		return 0, errVaultRefuses
	}
	return s.Serial, nil
}

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// pauser lets other goroutines run, and often lets virtual time pass, in which commands commit.
func pauser(seed uint64) func() {
	r := rand.New(rand.NewPCG(seed, 1))
	longest := pick(r, time.Nanosecond, time.Millisecond, 10*time.Millisecond, 100*time.Millisecond, time.Second)
	return func() {
		runtime.Gosched()
		if longest > time.Nanosecond {
			time.Sleep(time.Duration(r.Int64N(int64(longest))))
		}
	}
}

// mismatch returns what does not fit together, or "".
func (s *vault) mismatch(version int, pause func()) string {
	pause()
	boxes, want := map[int]vaultBox{}, map[int]vaultBox{}
	for key, box := range s.Boxes.All() {
		boxes[key] = box
		if len(boxes) == 3 {
			pause()
		}
	}
	pause()
	for key, amount := range s.Amounts {
		due, isLeased := s.Leases.Due(strconv.Itoa(key))
		if amount != 0 || isLeased {
			want[key] = vaultBox{amount, due}
		}
		if box, _ := s.Boxes.Get(key); box != want[key] {
			return fmt.Sprintf("box %d is %v, but the fields and timers have %v", key, box, want[key])
		}
	}
	pause()
	indexed := map[int]vaultBox{}
	entries := 0
	for amount, key := range byAmount.Of(&s.Boxes).Backward().All() {
		indexed[key] = vaultBox{Amount: amount}
		entries++
	}
	for key := range byLeasing.Find(&s.Boxes, true) {
		indexed[key] = vaultBox{indexed[key].Amount, want[key].Due}
	}
	switch {
	case !maps.Equal(boxes, want) || s.Boxes.Len() != len(want):
		return fmt.Sprintf("the %d rows are %v, but the fields and timers have %v", s.Boxes.Len(), boxes, want)
	case !maps.Equal(indexed, want) || entries != len(want):
		return fmt.Sprintf("the indexes have %v, but the fields and timers have %v", indexed, want)
	case s.Version != version:
		return fmt.Sprintf("a query of version %d reads a state of version %d", version, s.Version)
	}
	return ""
}

type vaultWait struct {
	Bell   int
	Topics []string
	Seed   uint64
}

// vaultProgram is one release. Its queries report to the test themselves, because a caller may have left.
type vaultProgram struct {
	model   *oarlock.Model[*vault, uint64, int]
	ring    *oarlock.Command[*vault, int, int]
	inspect *oarlock.Query[uint64, int]
	await   *oarlock.Query[vaultWait, int]
}

func newVaultProgram(t *testing.T, migrations int, migrated *atomic.Bool) vaultProgram {
	m := oarlock.NewModel(&vault{Boxes: oarlock.Indexed[int, vaultBox](byAmount)}, shuffleVault).Since(1).Atomic()
	m.OnTimer("Leases", func(s *vault, e oarlock.Entry, name string) {
		key, _ := strconv.Atoi(name)
		s.set(e, key, s.Amounts[key]/2, 0)
	})
	inspect := func(version int) func(*vault, uint64) (int, error) {
		return func(s *vault, seed uint64) (int, error) {
			assert.Empty(t, s.mismatch(version, pauser(seed)), "a view sees half a command")
			return s.Serial, nil
		}
	}
	p := vaultProgram{model: m, inspect: oarlock.NewQuery(m, "inspect", inspect(0))}
	p.ring = oarlock.NewCommand(m, "ring", func(s *vault, _ oarlock.Entry, bell int) (int, error) {
		s.Bell = bell
		s.Changed("bell")
		return bell, nil
	})
	p.await = oarlock.NewQuery(m, "await", func(s *vault, w vaultWait) (int, error) {
		pauser(w.Seed)()
		if s.Bell < w.Bell {
			return 0, oarlock.NotYet(w.Topics...)
		}
		return s.Bell, nil
	})
	for version := 1; version <= migrations; version++ {
		m.Version(uint64(version+1), func(s *vault, e oarlock.Entry) error {
			for key, amount := range s.Amounts {
				s.set(e, key, amount*10, 0)
			}
			s.Version = version
			migrated.Store(true)
			return nil
		}, nil)
		p.inspect.Version(uint64(version+1), inspect(version))
	}
	return p
}

// atServer sends queries to the server of a group's replica, as a caller in its process.
type atServer struct{ *server.Server }

func (s atServer) Query(ctx context.Context, q []byte, c ...oarlock.Consistency) ([]byte, error) {
	if s.Server == nil {
		return nil, server.ErrClosed
	}
	return s.Server.Query(ctx, raft.DefaultGroup, q, c...)
}

type asker interface {
	Query(ctx context.Context, q []byte, c ...oarlock.Consistency) ([]byte, error)
}

type vaultRun struct {
	t *testing.T
	*servertest.Cluster
	vaultProgram
	anyServer *client.Client

	isUpgraded, migrated atomic.Bool
	acknowledged         atomic.Int64 // a serial that the state has reached, if no rollback has begun since
	rollbacks            atomic.Int64 // odd during a rollback
	overtaken            atomic.Int64 // the answers that were older than a command which was acknowledged before them
	writing              sync.Mutex   // guards the changes of acknowledged
}

func startVault(t *testing.T, r *rand.Rand, isOnDisk bool) *vaultRun {
	v := &vaultRun{t: t}
	store := rows.Store(rows.Memory{})
	if isOnDisk { // All replicas share it, as shards do. Its Close fails if a view is still open.
		disk, database, err := diskrows.Open("/rows", diskrows.Options{FS: vfs.NewMem(), Share: 1, MemtableBytes: 256 << 10, Sizes: diskrows.RandomSizes(r)})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, database.Close()) })
		store = disk
	}
	v.vaultProgram = newVaultProgram(t, 0, &v.migrated)
	next := newVaultProgram(t, 1, &v.migrated)
	v.Cluster = servertest.Start(t, servertest.Options{
		Seed: r.Uint64(),
		Machine: func(raft.ServerID) statemachine.StateMachine {
			machine := v.model.New()
			if v.isUpgraded.Load() {
				machine = next.model.New()
			}
			machine.(rows.Holder).SetRowStore(store)
			return machine
		},
		// A follower that was cut off then restores a snapshot while its views are open.
		Configure: func(_ raft.ServerID, o *server.Options) {
			o.Group.SnapshotLogBytes, o.Group.SnapshotKeepBytes = 1024, 1
		},
	})
	var err error
	v.anyServer, err = v.NewClient(client.Options{ReadFrom: client.ReadAny, Seed: r.Uint64()})
	require.NoError(t, err)
	return v
}

func (v *vaultRun) write(ctx context.Context, r *rand.Rand) {
	time.Sleep(time.Duration(r.IntN(40)) * time.Millisecond)
	before := v.rollbacks.Load()
	serial, err := v.model.Propose(ctx, v.Client(), r.Uint64())
	v.writing.Lock()
	defer v.writing.Unlock()
	if err == nil && before%2 == 0 && v.rollbacks.Load() == before {
		v.acknowledged.Store(max(v.acknowledged.Load(), int64(serial)))
	}
}

func (v *vaultRun) read(ctx context.Context, r *rand.Rand) {
	time.Sleep(time.Duration(1+r.IntN(20)) * time.Millisecond)
	ctx, cancel := context.WithTimeout(ctx, pick(r, 10*time.Millisecond, time.Minute, time.Minute))
	defer cancel()
	from := pick[asker](r, v.Client(), v.anyServer, atServer{v.Server(pick(r, v.IDs()...))})
	level := pick(r, oarlock.Linearizable, oarlock.Stale)
	rollbacks, acknowledged := v.rollbacks.Load(), v.acknowledged.Load()
	serial, err := v.inspect.Ask(ctx, from, r.Uint64(), oarlock.Consistency{Level: level})
	assert.NotErrorIs(v.t, err, server.ErrQuery)
	if err != nil || level == oarlock.Stale || rollbacks%2 == 1 || v.rollbacks.Load() != rollbacks {
		return
	}
	assert.GreaterOrEqual(v.t, int64(serial), acknowledged, "a view lacks an acknowledged command")
	if int64(serial) < v.acknowledged.Load() {
		v.overtaken.Add(1)
	}
}

// raceWaits rings the bell once, while queries for it are on their way, running or waiting.
func (v *vaultRun) raceWaits(ctx context.Context, r *rand.Rand, bell int) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	var waits sync.WaitGroup
	for range 6 {
		w := vaultWait{bell, pick(r, nil, []string{"bell"}, []string{"bell"}, []string{"other", "bell"}), r.Uint64()}
		from := pick(r, v.Client(), v.anyServer)
		waits.Go(func() {
			_, err := v.await.Ask(ctx, from, w)
			assert.NoError(v.t, err, "a waiting query has missed its change")
		})
	}
	pauser(r.Uint64())()
	_, err := v.ring.Propose(ctx, v.Client(), bell)
	assert.NoError(v.t, err)
	waits.Wait()
}

func (v *vaultRun) rollBack(ctx context.Context, saved []byte) {
	v.writing.Lock()
	v.rollbacks.Add(1)
	v.acknowledged.Store(0)
	v.writing.Unlock()
	defer v.rollbacks.Add(1)
	file, err := backup.NewReader(bytes.NewReader(saved))
	require.NoError(v.t, err)
	_, err = v.Client().Rollback(ctx, file.Info(), file, client.RollbackOptions{})
	require.NoError(v.t, err)
}

func (v *vaultRun) kill(id raft.ServerID, r *rand.Rand) {
	require.NoError(v.t, v.Crash(id))
	time.Sleep(time.Duration(r.IntN(500)) * time.Millisecond)
	require.NoError(v.t, v.Start(id))
}

// disturb makes each kind of disturbance once, in random order.
func (v *vaultRun) disturb(ctx context.Context, r *rand.Rand) {
	var saved bytes.Buffer
	_, err := v.Client().Backup(ctx, &saved, client.BackupOptions{})
	require.NoError(v.t, err)
	steps := []func(){
		func() { v.rollBack(ctx, saved.Bytes()) },
		func() { v.kill(pick(r, v.IDs()...), r) },
		func() {
			v.Isolate(pick(r, v.IDs()...))
			time.Sleep(3 * time.Second)
			v.Heal()
		},
		func() {
			v.isUpgraded.Store(true)
			for _, id := range v.IDs() {
				v.kill(id, r)
			}
			require.Eventually(v.t, v.migrated.Load, time.Minute, 100*time.Millisecond)
		},
	}
	bell := 0
	for _, i := range r.Perm(len(steps)) {
		steps[i]()
		for range 2 {
			bell++
			v.raceWaits(ctx, r, bell)
		}
	}
}

func TestRandomQueriesSeeOneMomentThroughRollbacksMigrationsAndKills(t *testing.T) {
	seed := testcluster.Seed(t)
	for run := range uint64(2) {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			slowtest.Mark(t)
			bubble.Test(t, func(t *testing.T) {
				r := rand.New(rand.NewPCG(seed, run))
				v := startVault(t, r, run%2 == 1)
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
				var callers sync.WaitGroup
				defer callers.Wait()
				defer cancel()
				_, err := v.ring.Propose(ctx, v.Client(), 0)
				require.NoError(t, err)
				for _, call := range []func(context.Context, *rand.Rand){v.write, v.write, v.read, v.read, v.read, v.read, v.read, v.read} {
					own := rand.New(rand.NewPCG(r.Uint64(), 0))
					callers.Go(func() {
						for ctx.Err() == nil && !t.Failed() {
							call(ctx, own)
						}
					})
				}
				v.disturb(ctx, r)
				require.Positive(t, v.overtaken.Load(), "no command has passed a query")
			})
		})
	}
}
