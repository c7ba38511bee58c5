package config

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// damagePlacesVariable is how many places of each kind of file TestDamagedServersComeBackByThemselves damages.
const damagePlacesVariable = "OARLOCK_DAMAGE_PLACES"

// repairing is a cluster of three that repairs itself, with a client of all servers.
type repairing struct {
	t       *testing.T
	c       *Config
	client  *client.Client
	written int

	mu      sync.Mutex
	servers map[raft.ServerID]*Server
	running sync.WaitGroup
}

func newRepairing(t *testing.T, kind string) *repairing {
	t.Helper()
	r := &repairing{t: t, c: clusterOf(t, 3), servers: map[raft.ServerID]*Server{}}
	r.c.Log.Kind, r.c.Log.Repair, r.c.Log.SegmentBytes = kind, true, 1<<20
	r.c.Snapshots.LogBytes, r.c.Snapshots.KeepBytes = 32<<10, 32<<10
	r.c.Timing.ElectionTimeoutMin, r.c.Timing.ElectionTimeoutMax = time.Second, 1500*time.Millisecond
	for _, m := range r.c.Members {
		require.NoError(t, r.c.Format(m.ID))
		require.NoError(t, r.open(m.ID))
	}
	cl, err := client.New(client.Options{Addresses: r.c.ClientAddresses()})
	require.NoError(t, err)
	r.client = cl
	t.Cleanup(func() {
		require.NoError(t, cl.Close())
		for _, m := range r.c.Members {
			if r.server(m.ID) != nil {
				r.close(m.ID)
			}
		}
		r.running.Wait()
	})
	r.write(40)
	return r
}

func (r *repairing) server(id raft.ServerID) *Server {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.servers[id]
}

// open starts a server. When it finds out that its store is damaged, it is started again, as `oarlock node` does.
func (r *repairing) open(id raft.ServerID) error {
	s, err := r.c.OpenServer(id, kv.New(), nil)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.servers[id] = s
	r.running.Go(func() {
		select {
		case <-s.Damaged():
		case <-s.Done():
		}
		r.mu.Lock()
		own := r.servers[id] == s
		if own {
			delete(r.servers, id)
		}
		r.mu.Unlock()
		if own {
			_ = s.Close() // the damage may be its error
			if err := r.open(id); err != nil {
				r.t.Errorf("server %d does not come back: %v", id, err)
			}
		}
	})
	return nil
}

func (r *repairing) close(id raft.ServerID) {
	r.t.Helper()
	r.mu.Lock()
	s := r.servers[id]
	delete(r.servers, id)
	r.mu.Unlock()
	require.NotNil(r.t, s)
	require.NoError(r.t, s.Close())
}

// write puts keys of 2 KiB.
func (r *repairing) write(n int) {
	r.t.Helper()
	for range n {
		_, err := r.client.Propose(r.t.Context(), kv.Put(r.key(r.written), make([]byte, 2<<10)))
		require.NoError(r.t, err)
		r.written++
	}
}

func (r *repairing) key(n int) []byte { return fmt.Appendf(nil, "key %d", n) }

// sound waits until a server is a member, holds the same state as the leader, and has read its whole log.
func (r *repairing) sound(id raft.ServerID, what string) {
	r.t.Helper()
	want, err := r.client.Query(r.t.Context(), kv.HashOf())
	require.NoError(r.t, err)
	var last string
	for began := time.Now(); time.Since(began) < 4*time.Minute; <-time.After(10 * time.Millisecond) {
		s := r.server(id)
		if s == nil {
			continue
		}
		st, ok := s.GroupStatus(raft.DefaultGroup)
		begun, err := exists(filepath.Join(r.c.DataDir(r.c.Members[id-1]), repairName))
		require.NoError(r.t, err)
		has, err := s.QueryLocal(r.t.Context(), raft.DefaultGroup, kv.HashOf())
		last = fmt.Sprintf("%+v, repair %t, %v", st, begun, err)
		whole := s.scrubber == nil || s.scrubber.whole.Load() > 0
		if ok && !begun && err == nil && !st.LostData && slices.Equal(has, want) && whole {
			return
		}
	}
	r.t.Fatalf("server %d has not come back after %s: %s", id, what, last)
}

// flipIn changes one byte in a file of a stopped server, and returns where.
func (r *repairing) flipIn(id raft.ServerID, pattern string, random *rand.Rand) string {
	r.t.Helper()
	files, err := filepath.Glob(filepath.Join(r.c.DataDir(r.c.Members[id-1]), pattern))
	require.NoError(r.t, err)
	random.Shuffle(len(files), func(i, k int) { files[i], files[k] = files[k], files[i] })
	for _, path := range files {
		content, err := os.ReadFile(path)
		require.NoError(r.t, err)
		used := len(bytes.TrimRight(content, "\x00")) // a segment ends with zeros that hold no data, and a spare one has only those
		if used == 0 {
			continue
		}
		at := random.IntN(used)
		content[at] ^= byte(1 + random.IntN(255))
		require.NoError(r.t, os.WriteFile(path, content, 0o600))
		return fmt.Sprintf("byte %d of %s", at, path)
	}
	r.t.Fatalf("server %d has no data in %s", id, pattern)
	return ""
}

func TestDamagedServersComeBackByThemselves(t *testing.T) {
	places, err := strconv.Atoi(os.Getenv(damagePlacesVariable))
	if err != nil {
		places = 2
	}
	for _, pattern := range []string{"log/segments/*", "log/witness", "log/identity", "snapshots/*/*.snapshot"} {
		t.Run(filepath.Dir(pattern)+" "+filepath.Base(pattern), func(t *testing.T) {
			t.Parallel()
			const seed = 17
			random := rand.New(rand.NewPCG(seed, 0))
			r := newRepairing(t, LogSegments)
			repaired := 0
			for k := range places {
				id := raft.ServerID(k%3 + 1)
				kept := filepath.Join(r.c.DataDir(r.c.Members[id-1]), keptName)
				r.close(id)
				what := r.flipIn(id, pattern, random)
				require.NoError(t, r.open(id), what)
				r.write(2)
				r.sound(id, what)
				if there, err := exists(kept); err != nil || there {
					require.NoError(t, err)
					require.NoError(t, os.RemoveAll(kept)) // as an operator does
					repaired++
				}
			}
			if pattern == "log/identity" {
				require.Equal(t, places, repaired, "its damage is always found")
			}
			for n := range r.written {
				value, err := r.client.Query(t.Context(), kv.Get(r.key(n)))
				require.NoError(t, err)
				require.Greater(t, len(value), 2<<10, "key %d", n)
			}
			t.Logf("%d places, %d stores replaced, %d acknowledged writes kept, seed %d", places, repaired, r.written, seed)
		})
	}
}

func TestNothingIsMovedWithoutAMajorityOfOthers(t *testing.T) {
	r := newRepairing(t, LogSegments)
	random := rand.New(rand.NewPCG(1, 0))
	for _, m := range r.c.Members {
		r.close(m.ID)
	}
	before := map[raft.ServerID][]string{}
	originals := map[string][]byte{}
	for _, id := range []raft.ServerID{1, 2} {
		path := filepath.Join(r.c.logDir(r.c.Members[id-1]), identityName)
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		originals[path] = content
		r.flipIn(id, "log/identity", random)
		before[id] = files(t, r.c.DataDir(r.c.Members[id-1]))
	}
	require.NoError(t, r.open(3))
	for _, id := range []raft.ServerID{1, 2} {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		err := r.c.Repair(ctx, id)
		cancel()
		require.ErrorIs(t, err, ErrNotRepaired)
		require.ErrorContains(t, err, "Nothing was changed")
		require.Equal(t, before[id], files(t, r.c.DataDir(r.c.Members[id-1])))
	}
	// So they are as good as before when somebody corrects the files.
	for path, content := range originals {
		require.NoError(t, os.WriteFile(path, content, 0o600))
	}
	require.NoError(t, r.open(1))
	require.NoError(t, r.open(2))
	r.write(1)
	for _, m := range r.c.Members {
		r.sound(m.ID, "nothing")
	}
}

func TestRepairRefusesWhatItMustNotReplace(t *testing.T) {
	r := newRepairing(t, LogSegments)
	random := rand.New(rand.NewPCG(1, 0))
	r.close(2)
	require.ErrorIs(t, r.c.Repair(t.Context(), 2), errHealthy)
	require.ErrorIs(t, r.c.Repair(t.Context(), 1), persistentlog.ErrInUse)

	m := r.c.Members[1]
	kept := filepath.Join(r.c.DataDir(m), keptName)
	r.flipIn(2, "log/identity", random)
	require.NoError(t, os.Mkdir(kept, 0o700))
	require.ErrorContains(t, r.c.Repair(t.Context(), 2), "the damaged store from an earlier repair")
	require.NoError(t, os.Remove(kept))

	// Another store has taken its place.
	require.NoError(t, os.Rename(r.c.DataDir(m), r.c.DataDir(m)+"-old"))
	require.NoError(t, r.c.FormatJoining(2))
	require.NoError(t, r.open(2))
	at, err := r.client.Members(t.Context())
	require.NoError(t, err)
	change := raft.Repair{Server: 2, Address: m.Address, New: r.server(2).Status().Identity.Store}.Change(at)
	for began := time.Now(); time.Since(began) < time.Minute; <-time.After(50 * time.Millisecond) {
		if _, err = r.client.ChangeMembership(t.Context(), change); err == nil {
			break
		}
	}
	require.NoError(t, err)
	r.close(2)
	require.NoError(t, os.Rename(r.c.DataDir(m), r.c.DataDir(m)+"-new"))
	require.NoError(t, os.Rename(r.c.DataDir(m)+"-old", r.c.DataDir(m)))
	before := files(t, r.c.DataDir(m))
	require.ErrorIs(t, r.c.Repair(t.Context(), 2), errUnknownStore)
	require.Equal(t, before, files(t, r.c.DataDir(m)))
}

func TestInterruptedRepairIsContinuedAtTheNextStart(t *testing.T) {
	r := newRepairing(t, LogSegments)
	random := rand.New(rand.NewPCG(1, 0))
	r.c.Log.Repair = false // so only what has begun can go on
	m := r.c.Members[1]
	dir, kept := r.c.DataDir(m), filepath.Join(r.c.DataDir(m), keptName)
	for step := range 4 {
		r.close(2)
		r.flipIn(2, "log/identity", random)
		stores, err := storesNamed(r.c.logDir(m))
		require.NoError(t, err)
		text := fmt.Sprintf(`{"old": %q, "new": "57000000-0000-0000-0000-00000000000%d"}`, stores[len(stores)-1], step)
		require.NoError(t, writeDurably(filepath.Join(dir, joinedName), joinedText))
		require.NoError(t, writeDurably(filepath.Join(dir, repairName), text))
		for _, name := range []string{snapshotsName, logName}[:min(step, 2)] {
			require.NoError(t, os.MkdirAll(kept, 0o700))
			require.NoError(t, os.Rename(filepath.Join(dir, name), filepath.Join(kept, name)))
		}
		if step == 3 { // in the middle of formatting
			require.NoError(t, os.MkdirAll(filepath.Join(dir, logName, "segments"), 0o700))
			require.NoError(t, os.WriteFile(filepath.Join(dir, logName, identityName+".tmp"), []byte("oar"), 0o600))
		}
		require.NoError(t, r.open(2), "step %d", step)
		r.write(1)
		r.sound(2, fmt.Sprintf("an interruption at step %d", step))
		require.FileExists(t, filepath.Join(kept, logName, identityName))
		require.NoError(t, os.RemoveAll(kept))
	}
}

func TestDamagedServerRunsOnWhileTheClusterNeedsIt(t *testing.T) {
	r := newRepairing(t, LogSegments)
	r.close(3)
	needed := r.server(2)
	spared := func() bool {
		st, ok := needed.GroupStatus(raft.DefaultGroup)
		require.True(t, ok)
		return needed.canBeSpared(r.c, st.Membership)
	}
	require.Eventually(t, func() bool { return !spared() }, time.Minute, time.Millisecond)
	needed.foundDamage(r.c, persistentlog.ErrDamaged)
	for began := time.Now(); time.Since(began) < 2*damagePause; {
		r.write(1)
	}
	require.Same(t, needed, r.server(2), "the two that are left are the majority")

	kept := filepath.Join(r.c.DataDir(needed.Member), keptName)
	require.NoError(t, os.Mkdir(kept, 0o700))
	require.NoError(t, r.open(3))
	r.sound(3, "a pause")
	require.False(t, spared(), "no second repair before somebody has looked at the first one")
	require.NoError(t, os.Remove(kept))
	require.Eventually(t, func() bool { s := r.server(2); return s != nil && s != needed }, time.Minute, time.Millisecond)
	r.sound(2, "damage that a running server has found")
	require.DirExists(t, kept)
}

// The log may be on a disk of its own. Such a directory cannot be moved, like one that is immutable.
func TestStoreIsMovedAsAWholeOrNotAtAll(t *testing.T) {
	r := newRepairing(t, LogSegments)
	r.close(2)
	dir := r.c.DataDir(r.c.Members[1])
	log, note := filepath.Join(dir, logName), filepath.Join(dir, damageName)
	immutable := func(flag string) error { return exec.Command("chattr", flag, log).Run() }
	if err := immutable("+i"); err != nil {
		t.Skipf("needs chattr, and the right to use it: %v", err)
	}
	t.Cleanup(func() { _ = immutable("-i") })
	require.NoError(t, os.WriteFile(note, []byte("a bit was flipped\n"), 0o600))
	data := func() []string { // an open log prepares spare segments, which hold nothing
		return slices.DeleteFunc(files(t, dir), func(name string) bool { return strings.Contains(name, ".spare") })
	}
	before := data()
	err := r.c.Repair(t.Context(), 2)
	require.ErrorContains(t, err, "replace the store by hand")
	require.ElementsMatch(t, append(before, filepath.Join(dir, joinedName)), data())
	require.NoError(t, immutable("-i"))
	require.NoError(t, r.open(2))
	r.sound(2, "a repair after one that was not possible")
	require.FileExists(t, filepath.Join(dir, keptName, damageName))
}

func TestServerWithoutOthersStartsAgainAfterItsStoreWasCorrected(t *testing.T) {
	c := clusterOf(t, 1)
	c.Log.Repair = true
	require.NoError(t, c.Format(1))
	path := filepath.Join(c.DataDir(c.Members[0]), damageName)
	require.NoError(t, os.WriteFile(path, []byte("a bit was flipped\n"), 0o600))
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	require.NoError(t, s.Close())
	require.NoFileExists(t, path)
}

func TestStoreWithSeveralGroupsIsNotRepaired(t *testing.T) {
	c := clusterOf(t, 3)
	require.NoError(t, c.Format(1))
	_, err := c.GroupOptions(c.Members[0], Group{ID: 2, StateMachine: kv.New(), Founders: []raft.ServerID{1}})
	require.NoError(t, err)
	dir := c.DataDir(c.Members[0])
	require.NoError(t, os.WriteFile(filepath.Join(dir, damageName), []byte("a bit was flipped\n"), 0o600))
	require.ErrorContains(t, c.Repair(t.Context(), 1), "has several groups")
	require.NoDirExists(t, filepath.Join(dir, keptName))
}

func TestGroupWithOptionsOfItsOwnIsProtectedFromRepairs(t *testing.T) {
	c := clusterOf(t, 1)
	require.NoError(t, c.Format(1))
	second := c.ServerOptions(c.Members[0], kv.New()).Group
	second.ID = 2
	open := func(repair bool) error {
		c.Log.Repair = repair
		s, err := c.OpenServer(1, kv.New(), nil)
		require.NoError(t, err)
		defer func() { require.NoError(t, s.Close()) }()
		return s.OpenGroup(second)
	}
	marker := filepath.Join(c.DataDir(c.Members[0]), groupsName)
	require.ErrorContains(t, open(true), "log.repair")
	require.NoFileExists(t, marker)
	require.NoError(t, open(false))
	require.FileExists(t, marker)
}
