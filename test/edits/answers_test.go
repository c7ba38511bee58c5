package edits

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// A hall sells each seat once. Its faulty releases give another answer only to a ticket that is special.
type (
	hall   struct{ Seats map[int]int } // the seat of each ticket
	ticket struct {
		ID, Seat          int
		IsSpecial, IsMild bool // a mild ticket is refused by a result instead of an error
	}
	sale struct {
		IsSold bool
		Note   string
	}
	bareSale     struct{ IsSold bool }
	detailedSale struct {
		IsSold bool
		Note   string
		Seat   int
	}
)

var errSeatTaken = errors.New("the seat is taken")

func (h *hall) sell(t ticket, taken error) (sale, error) {
	switch isTaken := slices.Contains(slices.Collect(maps.Values(h.Seats)), t.Seat); {
	case isTaken && t.IsMild:
		return sale{}, nil
	case isTaken:
		return sale{}, taken
	}
	h.Seats[t.ID] = t.Seat
	return sale{true, "sold"}, nil
}

// markingBuild is a build that also tells its refusals from its results, as an unwrapped model does.
type markingBuild struct {
	build
	apply.Refuser
	hashTime *atomic.Int64 // it may change while the server runs
}

func (b markingBuild) StateHash() uint64 {
	time.Sleep(time.Duration(b.hashTime.Load()))
	return b.build.StateHash()
}

type hallRelease struct {
	name string
	new  func() statemachine.StateMachine
}

func hallModel[R any](sell func(*hall, ticket) (R, error)) *oarlock.Model[*hall, ticket, R] {
	return oarlock.NewModel(&hall{Seats: map[int]int{}}, func(h *hall, _ oarlock.Entry, t ticket) (R, error) { return sell(h, t) })
}

func overbook(h *hall, t ticket) (sale, error) {
	if t.IsSpecial {
		h.Seats[t.ID] = t.Seat
		return sale{true, "sold"}, nil
	}
	return h.sell(t, errSeatTaken)
}

var (
	firstHall = hallModel(func(h *hall, t ticket) (sale, error) { return h.sell(t, errSeatTaken) })
	readHall  = oarlock.NewQuery(firstHall, "seats", func(h *hall, _ bool) (map[int]int, error) { return h.Seats, nil })

	faultyHalls = []hallRelease{
		{"accepts what the first refuses", hallModel(overbook).New},
		{"refuses what the first accepts", hallModel(func(h *hall, t ticket) (sale, error) {
			if t.IsSpecial {
				return sale{}, errSeatTaken
			}
			return h.sell(t, errSeatTaken)
		}).New},
		{"also rewords its results", hallModel(func(h *hall, t ticket) (sale, error) {
			t.IsSpecial = t.IsSpecial && !t.IsMild // Its successful results are not compared.
			s, err := overbook(h, t)
			return sale{s.IsSold, "done"}, err
		}).New},
	}
	correctHalls = []hallRelease{
		{"the same commands", firstHall.New},
		{"a reworded error", hallModel(func(h *hall, t ticket) (sale, error) {
			return h.sell(t, fmt.Errorf("sorry, %w", errSeatTaken))
		}).New},
		{"a new field in a result", hallModel(func(h *hall, t ticket) (detailedSale, error) {
			s, err := h.sell(t, errSeatTaken)
			return detailedSale{s.IsSold, s.Note, t.Seat}, err
		}).New},
		{"a dropped field in a result", hallModel(func(h *hall, t ticket) (bareSale, error) {
			s, err := h.sell(t, errSeatTaken)
			return bareSale{s.IsSold}, err
		}).New},
	}
)

// A hallRollout has one server that keeps the first release. Its oracle is that each answer is true after going back.
type hallRollout struct {
	*ledgerRollout
	old                      raft.ServerID
	oldHashTime, newHashTime atomic.Int64

	mu      sync.Mutex
	tickets int
	answers map[int]bool // whether the ticket was sold
}

func (o *hallRollout) newHall(isNew bool, next hallRelease) statemachine.StateMachine {
	m, number, hashTime := firstHall.New(), 1, &o.oldHashTime
	if isNew {
		m, number, hashTime = next.new(), 2, &o.newHashTime
	}
	return markingBuild{buildOf(m, number, 0).(build), m.(apply.Refuser), hashTime}
}

func startHall(t *testing.T, random *rand.Rand, next hallRelease) *hallRollout {
	t.Log("the release:", next.name)
	o := &hallRollout{ledgerRollout: newRollout(t, random), answers: map[int]bool{}}
	o.Cluster = servertest.Start(t, servertest.Options{
		Seed:    random.Uint64(),
		Machine: func(id raft.ServerID) statemachine.StateMachine { return o.newHall(o.isNew[id], next) },
		Kinds: func(id raft.ServerID) map[string]statemachine.Kind {
			isNew := o.isNew[id]
			newShard := func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return o.newHall(isNew, next), nil }
			return map[string]statemachine.Kind{"hall": {New: newShard}}
		},
	})
	time.Sleep(checkTime)
	require.NoError(t, o.buy(t.Context(), ticket{}))
	return o
}

// rollOut gives all servers but one the next release, and lets one of them lead.
func (o *hallRollout) rollOut() *hallRollout {
	time.Sleep(checkTime)
	ids := o.shuffled()
	o.old = ids[0]
	for _, id := range ids[1:] {
		o.restart(id, o.oneIn(2), true)
		o.awaitComparison(id)
	}
	time.Sleep(time.Second)
	require.NoError(o.t, o.Client().Group(raft.DefaultGroup).TransferLeadership(o.limited(), ids[1]))
	return o
}

func (o *hallRollout) newServer() raft.ServerID {
	return slices.DeleteFunc(o.shuffled(), func(id raft.ServerID) bool { return id == o.old })[0]
}

// buy records the answer to a new ticket. It returns an error only if there was none.
func (o *hallRollout) buy(ctx context.Context, t ticket) error {
	o.mu.Lock()
	o.tickets++
	t.ID = o.tickets
	o.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	got, err := firstHall.Propose(ctx, o.Client(), t)
	if err != nil && !strings.Contains(err.Error(), errSeatTaken.Error()) {
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.answers[t.ID] = got.IsSold
	return nil
}

// buyDuring lets several callers buy tickets, half of them for seats that are taken, while disturb runs.
func (o *hallRollout) buyDuring(disturb func()) error {
	const callers, ticketsEach = 4, 25
	var running sync.WaitGroup
	failures := make([]error, callers)
	for caller := range callers {
		random := rand.New(rand.NewPCG(o.random.Uint64(), 0))
		running.Go(func() {
			for i := range ticketsEach {
				time.Sleep(time.Duration(random.IntN(40)) * time.Millisecond)
				t := ticket{Seat: random.IntN(2) * (caller*ticketsEach + i), IsSpecial: random.IntN(20) == 0, IsMild: random.IntN(2) == 0}
				failures[caller] = errors.Join(failures[caller], o.buy(o.t.Context(), t))
			}
		})
	}
	disturb()
	running.Wait()
	return errors.Join(failures...)
}

// disturb changes the leader and the network, but keeps the server with the first release within reach.
func (o *hallRollout) disturb() {
	faults := memnet.Faults{DelayMax: time.Duration(o.random.IntN(10)) * time.Millisecond}
	if o.oneIn(2) {
		faults.Loss, faults.Duplicate, faults.Reorder = 0.02, 0.02, 0.02
	}
	require.NoError(o.t, o.Network().SetFaults(faults))
	for range o.random.IntN(4) {
		time.Sleep(time.Duration(o.random.IntN(300)) * time.Millisecond)
		if id := o.newServer(); o.oneIn(2) {
			o.restart(id, o.oneIn(2), true)
		} else {
			o.t.Logf("transfer to server %d: %v", id, o.Client().TransferLeadership(o.limited(), id)) // It may have stopped.
		}
	}
}

// requireTrueAnswers goes back, and compares each answer with the state.
func (o *hallRollout) requireTrueAnswers() {
	require.NoError(o.t, o.Network().SetFaults(memnet.Faults{}))
	for _, id := range o.shuffled() {
		switch {
		case o.Server(id) == nil:
			o.start(id, false)
		case o.isNew[id]:
			o.restart(id, o.oneIn(2), false)
		}
	}
	time.Sleep(checkTime)
	require.True(o.t, o.check(client.CheckNow).Agrees(), o.problems())
	seats, err := readHall.Ask(o.limited(), o.Client(), true)
	require.NoError(o.t, err)
	for id, isSold := range o.answers {
		_, hasSeat := seats[id]
		require.Equal(o.t, isSold, hasSeat, "going back has changed the answer to ticket %d", id)
	}
}

func runHalls(t *testing.T, seed uint64, releases []hallRelease, run func(*testing.T, *hallRollout)) {
	for i := range *ledgerRollouts {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				o := startHall(t, rand.New(rand.NewPCG(seed, uint64(i))), releases[i%len(releases)]).rollOut()
				run(t, o)
				o.requireTrueAnswers()
			})
		})
	}
}

func TestGoingBackKeepsEveryAnswerOfAFaultyLeader(t *testing.T) {
	runHalls(t, testcluster.Seed(t), faultyHalls, func(t *testing.T, o *hallRollout) {
		require.NoError(t, o.buyDuring(o.disturb))
		for _, seat := range []int{0, -1} { // One of these exposes each release.
			require.NoError(t, o.buy(t.Context(), ticket{Seat: seat, IsSpecial: true}))
		}
		time.Sleep(checkTime)
		require.True(t, o.isStopped(o.newServer()))
	})
}

func TestComparingAnswersFailsNoCallOfACorrectRelease(t *testing.T) {
	runHalls(t, testcluster.Seed(t), correctHalls, func(t *testing.T, o *hallRollout) {
		require.NoError(t, o.buyDuring(o.disturb))
		require.Empty(t, o.problems())
	})
}

func withHall(t *testing.T, next hallRelease, test func(*testing.T, *hallRollout)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) { test(t, startHall(t, rand.New(rand.NewPCG(1, 1)), next).rollOut()) })
}

// virtualTimeOfSales returns how long some tickets take, one after the other.
func (o *hallRollout) virtualTimeOfSales() time.Duration {
	began := time.Now()
	for range 20 {
		require.NoError(o.t, o.buy(o.t.Context(), ticket{Seat: o.tickets}))
	}
	return time.Since(began)
}

func TestAServerWithThePreviousProgramDelaysWritesAtMostOnce(t *testing.T) {
	const heartbeat, twoTimeouts = 60 * time.Millisecond, 1200 * time.Millisecond
	for _, release := range correctHalls {
		withHall(t, release, func(t *testing.T, o *hallRollout) {
			require.Less(t, o.virtualTimeOfSales(), heartbeat, "while it runs")
			o.stop(o.old, false)
			require.Less(t, o.virtualTimeOfSales(), heartbeat, "after its clean stop")
			o.start(o.old, false)
			require.Less(t, o.virtualTimeOfSales(), 2*heartbeat, "while it catches up")
			time.Sleep(time.Second)
			o.Isolate(o.old)
			require.Less(t, o.virtualTimeOfSales(), twoTimeouts+2*heartbeat, "while it is silent")
			o.Heal()
		})
	}
}

func TestAServerThatHasCaughtUpConfirmsAnswersAgain(t *testing.T) {
	for name, interrupt := range map[string]func(*hallRollout){
		"restart":   func(o *hallRollout) { o.stop(o.old, true); o.virtualTimeOfSales(); o.start(o.old, false) },
		"partition": func(o *hallRollout) { o.Isolate(o.old); o.virtualTimeOfSales(); o.Heal() },
	} {
		t.Run(name, func(t *testing.T) {
			withHall(t, faultyHalls[0], func(t *testing.T, o *hallRollout) {
				interrupt(o)
				time.Sleep(time.Second)
				require.NoError(t, o.buy(t.Context(), ticket{IsSpecial: true}))
				o.requireTrueAnswers()
			})
		})
	}
}

func TestAFormerLeaderStillAnswersItsCallersWithoutASession(t *testing.T) {
	for name, endsTerm := range map[string]func(*hallRollout, raft.ServerID) error{
		"transfer": func(o *hallRollout, _ raft.ServerID) error { return o.Client().StepDown(o.limited()) },
		"close":    func(o *hallRollout, leader raft.ServerID) error { return o.Stop(leader) },
	} {
		t.Run(name, func(t *testing.T) {
			withHall(t, correctHalls[0], func(t *testing.T, o *hallRollout) {
				leader, err := o.Leader(o.limited())
				require.NoError(t, err)
				const delay = 200 * time.Millisecond
				require.NoError(t, o.Network().SetFaultsBetween(o.old, leader, memnet.Faults{DelayMin: delay, DelayMax: delay}))
				caller, answer := sessionless{o.Server(leader)}, make(chan error, 1)
				go func() {
					_, err := firstHall.Propose(t.Context(), caller, ticket{ID: -1, Seat: -1})
					answer <- err
				}()
				time.Sleep(delay / 4)
				require.Empty(t, answer, "the answer was not withheld")
				require.NoError(t, endsTerm(o, leader))
				require.NoError(t, <-answer)
			})
		})
	}
}

func TestTheLeadersOfQuietShardsCompareTheirAnswersToo(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		o := startHall(t, rand.New(rand.NewPCG(1, 1)), faultyHalls[0])
		set, err := o.Client().CreateShards(o.limited(), "halls", client.ShardOptions{Kind: "hall", Count: 6})
		require.NoError(t, err)
		var shards []*client.Client
		for key := 0; len(shards) < 6; key++ {
			if shard := set.For(fmt.Sprint(key)); !slices.Contains(shards, shard) {
				shards = append(shards, shard)
				_, err := firstHall.Propose(o.limited(), shard, ticket{ID: 1})
				require.NoError(t, err)
			}
		}
		o.rollOut()
		time.Sleep(time.Minute)
		for _, shard := range shards {
			_, err := firstHall.Propose(o.limited(), shard, ticket{ID: 2, IsSpecial: true})
			require.ErrorContains(t, err, errSeatTaken.Error())
		}
	})
}

type sessionless struct{ server *server.Server }

func (s sessionless) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return s.server.Propose(ctx, raft.DefaultGroup, command)
}
