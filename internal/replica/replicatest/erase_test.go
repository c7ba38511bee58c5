package replicatest_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/replica/replicatest"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

var eraseSeeds = flag.Uint64("erase.seeds", 12, "number of seeds for the randomized check of erased replicas")

// eraseRun moves a group between four servers. A server erases its replica as soon as it may, loses power at any step
// of that, and starts with the same initial members every time.
type eraseRun struct {
	t      *testing.T
	random *rand.Rand
	world  *replicatest.World
	hosts  []*eraseHost
	kind   uint64 // selects the kind of state machine
	calm   bool
	seen   map[string]int

	leaders   map[raft.Term]raft.ServerID
	committed raft.MembershipAt // the newest membership that any server has known as committed
	proposed  int
	acked     []string
}

type eraseHost struct {
	id      raft.ServerID
	log     *memlog.Log
	disk    *vfs.MemFS
	storage *machineStorage
	history *historyMachine
	member  *replicatest.Member // nil while the server is down
	erased  bool                // the server has begun an erasure at some time
}

// syncingHistoryMachine takes snapshots only on demand.
type syncingHistoryMachine struct{ durableHistoryMachine }

func (m *syncingHistoryMachine) SyncDurable(uint64) error {
	m.storage.durableCount = len(m.storage.transactions)
	return nil
}

var _ statemachine.DurableSyncer = (*syncingHistoryMachine)(nil)

type unusedTransport struct{ transport.Transport }

// failingDisk loses power at a step of an erasure.
type failingDisk struct {
	*memlog.Log
	*persistentlog.Files
	stepsLeft *int
}

var errPowerLost = errors.New("power lost")

func (d failingDisk) step(do func() error) error {
	*d.stepsLeft--
	if *d.stepsLeft < 0 {
		return errPowerLost
	}
	return do()
}

func (d failingDisk) Close() error { return nil }

func (d failingDisk) Save(u []persistentlog.Update) error {
	return d.step(func() error { return d.Log.Save(u) })
}

func (d failingDisk) Compact(g raft.GroupID, through raft.Index) error {
	return d.step(func() error { return d.Log.Compact(g, through) })
}

func (d failingDisk) Remove(m raft.SnapshotMeta) error {
	return d.step(func() error { return d.Files.Remove(m) })
}

func (d failingDisk) DeleteRecord(g raft.GroupID, name string) error {
	return d.step(func() error { return d.Files.DeleteRecord(g, name) })
}

func (r *eraseRun) files(h *eraseHost) *persistentlog.Files {
	fs, err := vfsdir.New(h.disk, "snapshots")
	require.NoError(r.t, err)
	files, err := persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: fs})
	require.NoError(r.t, err)
	return files
}

func (r *eraseRun) stored(h *eraseHost) persistentlog.State {
	stored, err := h.log.Load(1)
	require.NoError(r.t, err)
	return stored
}

func (h *eraseHost) asMember() raft.Member {
	return raft.Member{ID: h.id, Store: raft.StoreID{byte(h.id)}, Address: fmt.Sprint(h.id)}
}

func (r *eraseRun) start(h *eraseHost) {
	syncing := &syncingHistoryMachine{durableHistoryMachine{storage: h.storage}}
	h.history = &syncing.historyMachine
	machine := []statemachine.StateMachine{h.history, &syncing.durableHistoryMachine, syncing}[r.kind]
	o := replica.GroupOptions{ID: 1, StateMachine: machine, SnapshotLogBytes: 4000, SnapshotKeepBytes: 2000, JoinTimeout: 2 * time.Second}
	if h.id <= 3 {
		o.Founders = []raft.Member{{ID: 1, Address: "1"}, {ID: 2, Address: "2"}, {ID: 3, Address: "3"}}
	}
	var err error
	h.member, err = r.world.Start(replicatest.Options{Config: replica.Config{Log: h.log, Snapshots: r.files(h), Seed: r.random.Uint64()}, Group: o})
	require.NoError(r.t, err)
}

func (r *eraseRun) stop(h *eraseHost) {
	r.world.Stop(h.id)
	h.member = nil
}

func (r *eraseRun) losePower(h *eraseHost) {
	r.stop(h)
	h.storage.crash(r.random.IntN(3))
	h.log = h.log.CrashCopy(r.random.Uint64())
	h.disk = h.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: r.random.IntN(101), RNG: r.random})
}

// erase tries to erase a server's replica, whether it is a member or not, and whether it runs or not.
func (r *eraseRun) erase(h *eraseHost) {
	removed := false
	if h.member != nil {
		if h.member.Replica().CheckErasable() != nil {
			return
		}
		r.observe(h)
		removed = h.member.Replica().Status().Removed
	}
	r.losePower(h) // ends the open files of the replica's jobs
	before, steps := r.stored(h), r.random.IntN(1+r.random.IntN(30))
	disk := failingDisk{h.log, r.files(h), &steps}
	shared, err := replica.NewShared(replica.Config{Log: disk, Snapshots: disk, Transport: unusedTransport{}})
	require.NoError(r.t, err)
	err = shared.EraseStored(1, removed, func(u persistentlog.Update) error { return disk.Save([]persistentlog.Update{u}) })
	after := r.stored(h)
	require.Equal(r.t, []any{before.Birth, before.Hard, before.Next, before.Chain}, []any{after.Birth, after.Hard, after.Next, after.Chain})
	if !after.Snapshot.IsErased() {
		require.Equal(r.t, before, after, "the mark must be the first step")
	}
	h.erased = h.erased || after.Snapshot.IsErased()
	switch {
	case errors.Is(err, server.ErrChangeUnsafe):
		require.False(r.t, after.Snapshot.IsErased())
		r.seen["refused"]++
	case errors.Is(err, errPowerLost):
		r.seen["interrupted"]++
	default:
		require.NoError(r.t, err)
		list, err := disk.List(1)
		require.NoError(r.t, err)
		require.Empty(r.t, list)
		require.Greater(r.t, after.First, before.Commit)
		// The application deletes its storage, and that may be interrupted too.
		if all := h.storage.transactions; after.Snapshot.IsErased() && len(all) > 0 && r.random.IntN(2) == 0 {
			all[len(all)-1].state = []byte("{}") // the index and the records remain, but no command
		} else {
			h.storage = new(machineStorage)
		}
		r.seen["erased"]++
	}
	r.losePower(h)
}

// observe checks that the newest committed membership has no erased voter.
func (r *eraseRun) observe(h *eraseHost) {
	at := h.member.Replica().CommittedMembership()
	if at.Index <= r.committed.Index {
		return
	}
	for _, v := range at.Membership.Voters {
		if _, was := r.committed.Membership.Member(v.ID); !was || !r.committed.Membership.IsVoter(v.ID, v.Store) {
			if r.hosts[v.ID-1].erased {
				r.seen["added back"]++
			}
		}
		require.False(r.t, r.stored(r.hosts[v.ID-1]).Snapshot.IsErased(), "server %d is a voter at %d, but has no state", v.ID, at.Index)
	}
	r.committed = at
}

func (r *eraseRun) onSend(m *raft.Message) {
	h := r.hosts[m.From-1]
	if h.member != nil {
		r.observe(h)
	}
	switch m.Type {
	case raft.MessageHeartbeatRequest:
		require.Contains(r.t, []raft.ServerID{0, m.From}, r.leaders[m.Term], "two leaders in term %d", m.Term)
		r.leaders[m.Term] = m.From
	case raft.MessageBootstrapRequest:
		require.False(r.t, h.erased, "server %d bootstraps the group again", m.From)
	case raft.MessageVoteRequest:
		require.False(r.t, r.stored(h).Snapshot.IsErased(), "server %d campaigns without a state", m.From)
	default:
	}
}

// randomChange adds a server, removes one, or does both at once.
func (r *eraseRun) randomChange(m raft.Membership) (c raft.MembershipChange) {
	for _, i := range r.random.Perm(len(r.hosts))[:1+r.random.IntN(2)] {
		one := raft.Change{Kind: raft.ChangeAddVoter, Member: r.hosts[i].asMember()}
		if _, member := m.Member(one.Member.ID); member {
			one.Kind = raft.ChangeRemove
		} else if r.random.IntN(5) == 0 {
			one.Kind = raft.ChangeAddLearner
		}
		c.Changes = append(c.Changes, one)
	}
	return c
}

func (r *eraseRun) tick() {
	chance := func(percent int) bool { return !r.calm && r.random.IntN(100) < percent }
	for _, h := range r.hosts {
		switch {
		case chance(6):
			r.erase(h)
		case h.member == nil && (r.calm || chance(25)):
			r.start(h)
		case h.member == nil:
		case chance(1) && chance(40):
			r.losePower(h)
		default:
			require.NoError(r.t, h.member.Replica().Err())
			if st := h.member.Replica().Status(); st.Role == raft.RoleLeader && chance(15) {
				h.member.ChangeMembership(r.randomChange(st.Membership), completionFunc(func([]byte, error) {}))
			} else if st.Role == raft.RoleLeader && chance(40) {
				r.propose(h)
			}
		}
	}
	if cut := raft.ServerID(1 + r.random.IntN(len(r.hosts))); chance(2) {
		r.world.Cut = func(from, to raft.ServerID) bool { return from == cut || to == cut }
	} else if r.calm || chance(4) {
		r.world.Cut = nil
	}
	r.world.Run(30 * time.Millisecond)
}

func (r *eraseRun) propose(h *eraseHost) {
	r.proposed++
	command := fmt.Sprintf("c%d", r.proposed)
	h.member.Propose(replica.Proposal{Group: 1, Kind: raft.KindCommand, Command: []byte(command)}, completionFunc(func(_ []byte, err error) {
		if err == nil {
			r.acked = append(r.acked, command)
		}
	}))
}

func runErasures(t *testing.T, seed uint64, seen map[string]int) {
	r := &eraseRun{
		t: t, random: rand.New(rand.NewPCG(seed, 84)), world: replicatest.New(seed), kind: seed % 3, seen: seen,
		leaders: make(map[raft.Term]raft.ServerID),
	}
	r.world.Loss, r.world.Repeat, r.world.Sent = 0.1*r.random.Float64(), 0.05, r.onSend
	r.world.DelayMax = time.Duration(2+r.random.IntN(30)) * time.Millisecond
	for id := raft.ServerID(1); id <= 4; id++ {
		r.hosts = append(r.hosts, &eraseHost{
			id: id, disk: vfs.NewCrashableMem(), storage: new(machineStorage),
			log: memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: id, Store: raft.StoreID{byte(id)}}),
		})
	}
	for range 800 {
		r.tick()
	}
	r.calm, r.world.Loss = true, 0
	for range 300 {
		r.tick()
	}
	require.False(t, r.committed.Membership.Changing())
	require.True(t, slices.ContainsFunc(r.hosts, func(h *eraseHost) bool { return h.member.Replica().Status().Role == raft.RoleLeader }), "no leader")
	var first []string
	for _, m := range r.committed.Membership.Members() {
		h := r.hosts[m.ID-1]
		entries := h.history.Commands
		if first == nil {
			first = entries
		}
		require.Equal(t, first, entries, "server %d", m.ID)
		require.Subset(t, entries, r.acked, "server %d", m.ID)
		require.False(t, h.member.Replica().Status().LostData, "server %d", m.ID)
	}
	seen["acknowledged"] += len(r.acked)
}

func TestErasedReplicasLoseNoWriteAndElectNoSecondLeader(t *testing.T) {
	slowtest.Mark(t)
	seen := make(map[string]int)
	for seed := range *eraseSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runErasures(t, seed, seen) })
	}
	t.Log(seen)
	for _, what := range []string{"refused", "interrupted", "erased", "added back", "acknowledged"} {
		require.NotZero(t, seen[what], what)
	}
}
