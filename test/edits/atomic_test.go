package edits

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

var bankSeries = flag.Int("edits.banks", 6, "number of series of releases that change indexes and atomic commands")

// A bankRollout takes a bank through random releases, while one caller pays.
type bankRollout struct {
	*servertest.Cluster
	t        *testing.T
	random   *rand.Rand
	releases []bankRelease
	runs     map[raft.ServerID]int // each server's position in releases
	books    books                 // the oracle; it belongs to the caller while that runs

	mu sync.Mutex
	// Commands are atomic if before is, until one entry from which they are atomic if after is. The two differ only from the
	// start of a rollout's last server until its activation.
	before, after bool
}

func (o *bankRollout) oneIn(n int) bool { return o.random.IntN(n) == 0 }

func (o *bankRollout) addRelease() (position int) {
	o.releases = append(o.releases, bankRelease{o.oneIn(2), o.oneIn(2), o.oneIn(2)})
	return len(o.releases) - 1
}

func (o *bankRollout) expect(before, after bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.before, o.after = before, after
}

// pay returns an error if a payment has another outcome than the oracle allows.
func (o *bankRollout) pay(p payment) error {
	o.mu.Lock()
	wasAtomic := o.before
	o.mu.Unlock()
	next, want, refusal := o.books.after(p)
	got, err := bankCalls.Propose(o.t.Context(), o.Client(), p)
	if !errors.Is(err, refusal) || !reflect.DeepEqual(got, want) {
		return fmt.Errorf("%+v returns %+v and %w, not %+v and %w", p, got, err, want, refusal)
	}
	if refusal == nil {
		o.books = next
		return nil
	}
	shown, err := bankBooks.Ask(o.t.Context(), o.Client(), true)
	if err != nil {
		return err
	}
	isUndone := shown.Attempts == o.books.Attempts
	if !isUndone {
		o.books = next
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if isUndone != wasAtomic && isUndone != o.after || !maps.Equal(shown.Accounts, o.books.Accounts) {
		return fmt.Errorf("the refusal of %+v leaves %+v; undone: %v; the oracle has %+v", p, shown, isUndone, o.books)
	}
	if isUndone != wasAtomic {
		o.before = o.after
	}
	return nil
}

// whilePaying runs work beside a stream of payments, and then compares each replica with the oracle.
func (o *bankRollout) whilePaying(work func()) {
	random, stop, result := rand.New(rand.NewPCG(o.random.Uint64(), 0)), make(chan struct{}), make(chan error, 1)
	go func() {
		var err error
		defer func() { result <- err }()
		for err == nil {
			select {
			case <-stop:
				return
			case <-time.After(time.Duration(random.IntN(300)) * time.Millisecond):
				err = o.pay(payment{random.IntN(12), random.IntN(12), random.IntN(9), fmt.Sprint("owner ", random.IntN(3))})
			}
		}
	}()
	func() {
		defer close(stop)
		work()
	}()
	require.NoError(o.t, <-result)
	o.requireBooks()
}

func (o *bankRollout) requireBooks() {
	time.Sleep(checkTime)
	require.Empty(o.t, o.Failures())
	for _, id := range o.IDs() {
		got, err := bankBooks.Ask(o.t.Context(), replicaOf{o.Server(id)}, true)
		require.NoError(o.t, err)
		require.Equal(o.t, fmt.Sprint(o.books), fmt.Sprint(got), "server %d", id)
		require.Empty(o.t, o.Server(id).Status().Troubles)
	}
	result, err := o.Client().Check(o.t.Context(), client.CheckNow)
	require.NoError(o.t, err)
	require.Empty(o.t, result.Differences)
}

// restart gives a server a release. After a crash, that release replays entries of earlier ones.
func (o *bankRollout) restart(id raft.ServerID, release int) {
	crashes := !o.oneIn(3)
	o.t.Logf("server %d starts release %d, %+v; after a crash: %v", id, release, o.releases[release], crashes)
	if crashes {
		require.NoError(o.t, o.Crash(id))
	} else {
		require.NoError(o.t, o.Stop(id))
	}
	time.Sleep(time.Duration(o.random.IntN(1000)) * time.Millisecond)
	o.runs[id] = release
	require.NoError(o.t, o.Start(id))
	time.Sleep(time.Duration(o.random.IntN(3000)) * time.Millisecond)
}

// rollOut deploys a new release. It may go back before it reaches the last server.
func (o *bankRollout) rollOut() {
	ids := o.IDs()
	o.random.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	last, others := ids[0], ids[1:]
	previous, next := o.runs[last], o.addRelease()
	for _, id := range others {
		o.restart(id, next)
	}
	if o.oneIn(4) {
		for _, id := range others {
			o.restart(id, previous)
		}
		return
	}
	isAtomic := o.releases[next].atomic
	o.expect(o.releases[previous].atomic, isAtomic)
	o.restart(last, next)
	if o.oneIn(2) {
		o.restart(ids[o.random.IntN(len(ids))], next)
	}
	time.Sleep(checkTime)
	o.expect(isAtomic, isAtomic)
	time.Sleep(2 * time.Second)
}

func (o *bankRollout) run() {
	var backup bytes.Buffer
	var backedUp books
	for step := range 6 {
		o.whilePaying(o.rollOut)
		if step == 1 {
			_, err := o.Client().Backup(o.t.Context(), &backup, client.BackupOptions{})
			require.NoError(o.t, err)
			backedUp = o.books
		}
		if step == 4 {
			_, err := o.Client().RollbackToEntry(o.t.Context(), bytes.NewReader(backup.Bytes()), 0, client.RollbackOptions{})
			require.NoError(o.t, err)
			o.books = backedUp
			o.whilePaying(func() { time.Sleep(2 * time.Second) })
		}
	}
}

func TestReleasesSwitchAtomicCommandsAtOneEntryAndChangeIndexesUnnoticed(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	for i := range *bankSeries {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				o := &bankRollout{
					t: t, random: rand.New(rand.NewPCG(seed, uint64(i))), runs: map[raft.ServerID]int{}, books: books{Accounts: map[int]account{}},
				}
				first := o.addRelease()
				isAtomic := o.releases[first].atomic
				o.expect(isAtomic, isAtomic)
				o.Cluster = servertest.Start(t, servertest.Options{
					Servers: []int{3, 1, 3}[i%3], Seed: o.random.Uint64(),
					Machine: func(id raft.ServerID) statemachine.StateMachine {
						model, _ := o.releases[o.runs[id]].model()
						return build{model.New().(layer), uint64(1 + o.runs[id])}
					},
				})
				o.whilePaying(func() { time.Sleep(checkTime) }) // A restart during the bootstrap would leave the group without a schema.
				o.run()
			})
		})
	}
}
