package node_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// podTimeout is how long a test waits for pods. Only a failing test waits that long.
const podTimeout = 2 * time.Minute

// podNetwork resolves the names of pods to loopback listeners. serviceAddress resolves to any of them.
type podNetwork struct{ listeners sync.Map }

const serviceAddress = "service:1"

type podListener struct {
	net.Listener
	forget func()
}

func (l podListener) Close() error {
	l.forget()
	return l.Listener.Close()
}

func (n *podNetwork) Listen(address string) (net.Listener, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	n.listeners.Store(address, l.Addr().String())
	return podListener{l, func() { n.listeners.CompareAndDelete(address, l.Addr().String()) }}, nil
}

func (n *podNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	var targets []string
	for name, target := range n.listeners.Range {
		if name == address || address == serviceAddress {
			targets = append(targets, target.(string))
		}
	}
	if len(targets) == 0 {
		return nil, fmt.Errorf("nothing listens at %s", address)
	}
	return new(node.TCP).Dial(ctx, targets[rand.IntN(len(targets))])
}

// testPod is one run of a pod.
type testPod struct {
	node atomic.Pointer[node.Node] // nil while the pod waits
	stop func()

	mu  sync.Mutex
	log strings.Builder
}

func (p *testPod) Write(line []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.Write(line)
}

func (p *testPod) logged() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

// podSet runs pods as a StatefulSet would, with a writer. Its oracle is the ledger of acknowledged writes, and the one
// history that every server must have.
type podSet struct {
	t       *testing.T
	random  *rand.Rand
	dir     string
	network podNetwork
	id      string // the line with cluster.id in the configuration; may be empty
	size    int
	pods    sync.Map // *testPod by number

	writing sync.Mutex // held during a write; guards ledger and written
	ledger  []string
	written int

	history atomic.Pointer[string] // the cluster id and history that was seen first
}

// podEnvironment guards OARLOCK_NAME, which all tests of the process share.
var podEnvironment sync.Mutex

func (s *podSet) volume(n int) datadir.Volume {
	return datadir.Volume(filepath.Join(s.dir, strconv.Itoa(n)))
}

func (s *podSet) config(n int) *config.Config {
	podEnvironment.Lock()
	defer podEnvironment.Unlock()
	require.NoError(s.t, os.Setenv("OARLOCK_NAME", fmt.Sprint("pod-", n)))
	defer os.Unsetenv("OARLOCK_NAME")
	c, err := config.Parse("cluster.toml", fmt.Appendf(nil, `
		cluster = {%s insecure = true}
		log = {repair = true, segment_bytes = "64 KiB"}
		snapshots = {log_bytes = "2 KiB", keep_bytes = "2 KiB"}
		pod = {volume = %q, address = "{name}.set:1", join = %q}`, s.id, s.volume(n), serviceAddress))
	require.NoError(s.t, err)
	c.UseNetwork(&s.network)
	return c
}

func (s *podSet) pod(n int) *testPod {
	p, _ := s.pods.Load(n)
	return p.(*testPod)
}

func (s *podSet) all() (numbers []int) { return s.random.Perm(s.size) }

// start starts the pods. A pod that fails also fails the test, because none of the faults needs a second start.
func (s *podSet) start(numbers ...int) {
	for _, n := range numbers {
		require.NoError(s.t, os.MkdirAll(string(s.volume(n)), 0o700))
		ctx, cancel := context.WithCancel(context.Background())
		p, c, ended := new(testPod), s.config(n), make(chan struct{})
		p.stop = func() { cancel(); <-ended }
		s.pods.Store(n, p)
		go func() {
			defer close(ended)
			running, err := launch.Open(c, 0, node.Options{
				Context: ctx, Machine: kv.New(), Logger: slog.New(slog.NewTextHandler(p, nil)),
				Renew: func(bool) (statemachine.StateMachine, error) { return kv.New(), nil },
			})
			if err == nil {
				p.node.Store(running)
				<-ctx.Done()
				s.checkHistory(running)
				p.node.Store(nil)
				err = running.Close()
			} else if ctx.Err() != nil {
				return
			}
			if err != nil {
				s.t.Errorf("pod %d: %v", n, err)
			}
		}()
	}
}

func (s *podSet) stop(numbers ...int) {
	var stopping sync.WaitGroup
	for _, n := range numbers {
		stopping.Go(s.pod(n).stop)
	}
	stopping.Wait()
}

func (s *podSet) await(what string, done func() bool) {
	s.t.Helper()
	for began := time.Now(); !done(); <-time.After(20 * time.Millisecond) {
		if s.t.Failed() || time.Since(began) > podTimeout {
			for n, p := range s.pods.Range {
				s.t.Logf("pod %d:\n%s", n, p.(*testPod).logged())
			}
			s.t.Fatal("it did not happen: " + what)
		}
	}
}

// awaitWaiting waits until the pods have found a reason not to start, which must contain the given text.
func (s *podSet) awaitWaiting(text string, numbers ...int) {
	s.t.Helper()
	for _, n := range numbers {
		s.await(fmt.Sprintf("pod %d logs %q", n, text), func() bool {
			require.Nil(s.t, s.pod(n).node.Load(), "pod %d has started", n)
			return strings.Contains(s.pod(n).logged(), text)
		})
	}
}

func (s *podSet) checkHistory(n *node.Node) {
	if status, _ := n.Server().GroupStatus(raft.DefaultGroup); status.History != "" {
		history := fmt.Sprint(n.Server().Status().Identity.Cluster, " ", status.History)
		s.history.CompareAndSwap(nil, &history)
		if *s.history.Load() != history {
			s.t.Errorf("server %d has the history %s, but another has %s", n.ID(), history, *s.history.Load())
		}
	}
}

// write appends a new word through a pod, if that pod runs. It reports whether the write was acknowledged.
func (s *podSet) write(n int) bool {
	s.writing.Lock()
	defer s.writing.Unlock()
	p, exists := s.pods.Load(n)
	if !exists {
		return false
	}
	running := p.(*testPod).node.Load()
	if running == nil {
		return false
	}
	s.written++
	word := fmt.Sprintf("<%d>", s.written)
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_, err := running.Propose(ctx, kv.Append([]byte("words"), []byte(word)))
	if err == nil {
		s.ledger = append(s.ledger, word)
	}
	return err == nil
}

// settled reports whether the voters are exactly the present stores of the pods, and each volume lists them.
func (s *podSet) settled() bool {
	var want []raft.Member
	for n := range s.size {
		running := s.pod(n).node.Load()
		if running == nil {
			return false
		}
		s.checkHistory(running)
		identity := running.Server().Status().Identity
		want = append(want, raft.Member{ID: raft.ServerID(n + 1), Store: identity.Store, Address: fmt.Sprintf("pod-%d.set:1", n)})
	}
	for n := range s.size {
		status, _ := s.pod(n).node.Load().Server().GroupStatus(raft.DefaultGroup)
		saved, err := config.Load(s.volume(n).ClusterFile())
		require.NoError(s.t, err)
		joining, _ := s.volume(n).Dir().Joining()
		_, _, repairing, _ := s.volume(n).Dir().PendingRepair()
		if !status.Membership.Equal(raft.Membership{Voters: want}) || len(saved.Members) != s.size || joining || repairing {
			return false
		}
	}
	return true
}

// verify waits until the pods have healed, and compares each of them with the ledger.
func (s *podSet) verify() {
	s.t.Helper()
	s.await("all pods are voters", s.settled)
	s.await("a write is acknowledged", func() bool { return s.write(0) })
	s.writing.Lock()
	ledger := slices.Clone(s.ledger)
	s.writing.Unlock()
	ctx, cancel := context.WithTimeout(s.t.Context(), podTimeout)
	defer cancel()
	for n := range s.size {
		running := s.pod(n).node.Load()
		require.NoError(s.t, running.WaitReady(ctx, 0), "pod %d", n)
		result, err := running.Query(ctx, kv.Get([]byte("words")))
		require.NoError(s.t, err, "pod %d", n)
		words, _, err := kv.DecodeGet(result)
		require.NoError(s.t, err)
		for _, word := range ledger {
			require.Equal(s.t, 1, strings.Count(string(words), word), "pod %d: the acknowledged word %s", n, word)
		}
		require.NoFileExists(s.t, filepath.Join(string(s.volume(n)), datadir.FoundName))
	}
}

// pause lets the pods run for a random moment, so that the next fault meets them in a random state.
func (s *podSet) pause() {
	<-time.After(time.Duration(s.random.IntN(1<<s.random.IntN(9))) * time.Millisecond)
}

func (s *podSet) requestFounding(n int) {
	require.NoError(s.t, os.MkdirAll(string(s.volume(n)), 0o700))
	require.NoError(s.t, os.WriteFile(filepath.Join(string(s.volume(n)), datadir.FoundName), nil, 0o600))
}

// wipe stops pods and deletes their volumes.
func (s *podSet) wipe(numbers ...int) {
	s.stop(numbers...)
	for _, n := range numbers {
		require.NoError(s.t, os.RemoveAll(string(s.volume(n))))
	}
}

// detach restarts pods on empty volumes. The returned function restarts them on their own volumes.
func (s *podSet) detach(numbers ...int) (reattach func()) {
	s.stop(numbers...)
	for _, n := range numbers {
		require.NoError(s.t, os.Rename(string(s.volume(n)), string(s.volume(n))+".own"))
	}
	s.start(numbers...)
	return func() {
		s.wipe(numbers...)
		for _, n := range numbers {
			require.NoError(s.t, os.Rename(string(s.volume(n))+".own", string(s.volume(n))))
		}
		s.start(numbers...)
	}
}

// damage restarts one pod after a change to its volume, and expects a new store if replaced is true.
func (s *podSet) damage(replaced bool, change func(v datadir.Volume) error) {
	n := s.all()[0]
	dir, old := s.volume(n).Dir(), s.pod(n).node.Load().Server().Status().Identity.Store
	s.stop(n)
	if kept, _ := dir.KeepsDamagedStore(); kept {
		yesterday := time.Now().Add(-25 * time.Hour)
		require.NoError(s.t, os.Chtimes(string(dir.Damaged()), yesterday, yesterday))
	}
	require.NoError(s.t, change(s.volume(n)))
	s.start(n)
	s.verify()
	require.Equal(s.t, replaced, s.pod(n).node.Load().Server().Status().Identity.Store != old)
	kept, _ := dir.KeepsDamagedStore()
	require.Equal(s.t, replaced, kept, "the damaged store is kept for a day")
}

func (s *podSet) grow() {
	s.size = 5
	s.start(3, 4)
	s.pause()
	s.stop(4)
	s.start(4)
}

func (s *podSet) shrink() {
	s.await("the removal succeeds", func() bool {
		_, err := s.pod(0).node.Load().Client().ChangeMembership(s.t.Context(), raft.MembershipChange{Changes: []raft.Change{
			{Kind: raft.ChangeRemove, Member: raft.Member{ID: 4}}, {Kind: raft.ChangeRemove, Member: raft.Member{ID: 5}},
		}})
		return err == nil
	})
	s.size = 3
	s.stop(3)
	s.start(3)
	s.await("the removed server stays removed", func() bool {
		running := s.pod(3).node.Load()
		if running == nil {
			return false
		}
		status, _ := running.Server().GroupStatus(raft.DefaultGroup)
		return status.Removed
	})
	s.verify()
	s.wipe(3, 4)
}

func (s *podSet) newClusterID() { s.id = fmt.Sprintf(`id = "%032x",`, s.random.Uint64()|1) }

// restore follows the steps of deploy/kubernetes/restore.sh.
func (s *podSet) restore() {
	s.writing.Lock() // A restore is meant to drop the writes after its backup.
	defer s.writing.Unlock()
	file := filepath.Join(s.t.TempDir(), "backup")
	s.await("the backup succeeds", func() bool { return s.backUp(file) == nil })
	s.stop(s.all()...)
	s.newClusterID()
	s.start(s.all()...)
	s.awaitWaiting("holds a server of cluster", s.all()...)
	s.wipe(s.all()...)
	s.history.Store(nil)
	s.start(s.all()...)
	s.pause()
	_, err := s.config(0).RestoreFile(0, file, config.RestoreOptions{})
	require.NoError(s.t, err)
}

func (s *podSet) backUp(file string) error {
	var content bytes.Buffer
	if _, err := s.pod(0).node.Load().Client().Backup(s.t.Context(), &content, client.BackupOptions{}); err != nil {
		return err
	}
	return os.WriteFile(file, content.Bytes(), 0o600)
}

// podFaults are applied to a healthy set, which must heal afterwards.
var podFaults = []struct {
	name  string
	apply func(s *podSet)
}{
	{"all pods restart", func(s *podSet) {
		s.stop(s.all()...)
		for _, n := range s.all() {
			s.start(n)
			s.pause()
		}
	}},
	{"a volume is lost, and its pod is interrupted", func(s *podSet) {
		n := s.all()[0]
		s.wipe(n)
		s.start(n)
		s.pause()
		s.stop(n)
		s.start(n)
	}},
	{"all volumes are empty", func(s *podSet) {
		reattach := s.detach(s.all()...)
		s.awaitWaiting("no server of", s.all()...)
		for n := range s.size {
			require.NoDirExists(s.t, string(s.volume(n).Dir()))
		}
		reattach()
	}},
	{"most volumes are empty, and one pod is asked to bootstrap", func(s *podSet) {
		most := s.all()[:s.size/2+1]
		reattach := s.detach(most...)
		s.requestFounding(most[0])
		s.awaitWaiting("refusing to bootstrap", most[0])
		reattach()
	}},
	{"a replaced volume returns", func(s *podSet) {
		n := s.all()[0]
		reattach := s.detach(n)
		s.verify()
		reattach()
		s.await("the old store is refused", func() bool {
			running := s.pod(n).node.Load()
			if running == nil {
				return false
			}
			status, _ := running.Server().GroupStatus(raft.DefaultGroup)
			return status.Refusal != ""
		})
		s.wipe(n)
		s.start(n)
	}},
	{"a log has lost its segments", func(s *podSet) {
		s.damage(true, func(v datadir.Volume) error { return os.RemoveAll(filepath.Join(v.Dir().Log(), "segments")) })
	}},
	{"a log has lost its identity", func(s *podSet) {
		s.damage(true, func(v datadir.Volume) error { return os.Remove(v.Dir().IdentityFile()) })
	}},
	{"both files that name the cluster are damaged", func(s *podSet) {
		s.damage(true, func(v datadir.Volume) error {
			return errors.Join(os.WriteFile(v.Dir().IdentityFile(), []byte("?"), 0o600), os.WriteFile(v.ClusterFile(), []byte("?"), 0o600))
		})
	}},
	{"the cluster file is lost, and the pod is asked to bootstrap", func(s *podSet) {
		s.damage(false, func(v datadir.Volume) error {
			return os.Rename(v.ClusterFile(), filepath.Join(string(v), datadir.FoundName))
		})
	}},
	{"the set grows or shrinks", (*podSet).resize},
	{"the set grows or shrinks", (*podSet).resize},
	{"a backup is restored", (*podSet).restore},
}

func (s *podSet) resize() {
	if s.size == 3 {
		s.grow()
	} else {
		s.shrink()
	}
}

// Each fault is applied once. OARLOCK_SEED repeats an order.
func TestPodsKeepOneHistoryAndEveryAcknowledgedWrite(t *testing.T) {
	t.Parallel()
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	s := &podSet{t: t, random: rand.New(rand.NewPCG(seed, 0)), dir: t.TempDir(), size: 3}
	var writer sync.WaitGroup
	t.Cleanup(func() {
		writer.Wait()
		for _, p := range s.pods.Range {
			p.(*testPod).stop()
		}
	})
	writer.Go(func() {
		for ; t.Context().Err() == nil; <-time.After(30 * time.Millisecond) {
			s.write(rand.IntN(5))
		}
	})
	if s.random.IntN(2) == 0 {
		s.newClusterID()
	}
	s.start(s.all()...)
	s.awaitWaiting("no server of", s.all()...)
	s.requestFounding(0)
	s.verify()
	for _, i := range s.random.Perm(len(podFaults)) {
		t.Log(podFaults[i].name)
		podFaults[i].apply(s)
		s.verify()
	}
}
