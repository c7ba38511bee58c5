package oarlock_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
	"github.com/oarlock/oarlock/transport/memnet"
)

type (
	shop struct {
		oarlock.Topics
		Stock map[string]int
		Sold  map[time.Time]string
	}
	delivery struct {
		Item  string
		Count int
	}
	sale struct {
		Item string
		At   time.Time
	}
	receipt struct {
		Left int
		At   time.Time
	}
)

var (
	errSoldOut = errors.New("sold out")
	errUnknown = errors.New("no such item")
	shopErrors = []error{errSoldOut, errUnknown, oarlock.ErrBusy}

	shopModel = oarlock.ModelOf(&shop{Stock: map[string]int{}, Sold: map[time.Time]string{}}).Errors(shopErrors...)
	supply    = oarlock.NewCommand(shopModel, "supply", (*shop).supply)
	sell      = oarlock.NewCommand(shopModel, "sell", (*shop).sell)
	stock     = oarlock.NewQuery(shopModel, "stock", (*shop).stock)
	atLeast   = oarlock.NewQuery(shopModel, "at-least", func(s *shop, d delivery) (int, error) {
		if s.Stock[d.Item] < d.Count {
			return 0, oarlock.NotYet(d.Item)
		}
		return s.Stock[d.Item], nil
	})
)

func (s *shop) supply(_ oarlock.Entry, d delivery) (int, error) {
	if d.Count <= 0 {
		return 0, fmt.Errorf("nothing supplied: %s", d.Item)
	}
	s.Stock[d.Item] += d.Count
	s.Changed(d.Item)
	return s.Stock[d.Item], nil
}

func (s *shop) sell(_ oarlock.Entry, c sale) (receipt, error) {
	left, err := s.stock(c.Item)
	if err != nil {
		return receipt{}, err
	}
	s.Stock[c.Item], s.Sold[c.At] = left-1, c.Item
	return receipt{left - 1, c.At}, nil
}

func (s *shop) stock(item string) (int, error) {
	switch left, ok := s.Stock[item]; {
	case !ok:
		return 0, errors.Join(fmt.Errorf("%w: %s", errUnknown, item), oarlock.ErrBusy)
	case left == 0:
		return 0, errSoldOut
	default:
		return left, nil
	}
}

// randomItem returns names that look like errors, which must not make a refusal match them.
func randomItem(r *rand.Rand) string {
	return []string{"nail", "bolt", errSoldOut.Error(), errUnknown.Error(), "rope"}[r.IntN(5)]
}

func randomSale(r *rand.Rand) sale { return sale{randomItem(r), time.Unix(r.Int64N(9), 0).UTC()} }

func requireSameOutcome[R any](t *testing.T, want R, wantErr error, got R, err error) {
	t.Helper()
	require.Equal(t, fmt.Sprint(wantErr), fmt.Sprint(err))
	require.Equal(t, want, got)
	require.Equal(t, wantErr != nil, errors.As(err, new(*oarlock.Refused)))
	require.False(t, oarlock.NotApplied(err))
	for _, declared := range shopErrors {
		require.Equal(t, errors.Is(wantErr, declared), errors.Is(err, declared), "%v, %v", err, declared)
	}
}

// The oracle is the same methods, called on a local value. Servers crash while calls are under way, so some results
// come from a session that was replayed or restored.
func TestRemoteCallsEqualLocalCalls(t *testing.T) {
	for seed := range uint64(3) {
		bubble.Test(t, func(t *testing.T) {
			t.Log("seed", seed)
			ctx, r := t.Context(), rand.New(rand.NewPCG(seed, 0))
			cluster := servertest.Start(t, servertest.Options{Seed: seed + 1, Machine: func(oarlock.ServerID) oarlock.StateMachine { return shopModel.New() }})
			require.NoError(t, cluster.Network().SetFaults(memnet.Faults{DelayMin: time.Millisecond, DelayMax: 2 * time.Millisecond}))
			oracle, remote := &shop{Stock: map[string]int{}, Sold: map[time.Time]string{}}, cluster.Client()
			proposed := map[uint64]any{}
			for range 80 {
				var crash sync.WaitGroup
				if delay, snapshot := time.Duration(r.Int64N(4e6)), r.IntN(2) == 0; r.IntN(5) == 0 {
					leader, err := cluster.Leader(ctx)
					require.NoError(t, err)
					if snapshot {
						_, err := remote.TakeSnapshot(ctx, memnet.Address(leader))
						require.NoError(t, err)
					}
					crash.Go(func() {
						time.Sleep(delay) // virtual
						assert.NoError(t, errors.Join(cluster.Crash(leader), cluster.Start(leader)))
					})
				}
				switch d, s := (delivery{randomItem(r), r.IntN(3) - 1}), randomSale(r); r.IntN(3) {
				case 0:
					want, wantErr := oracle.supply(oarlock.Entry{}, d)
					got, index, err := supply.ProposeIndexed(ctx, remote, d)
					requireSameOutcome(t, want, wantErr, got, err)
					proposed[index] = d
				case 1:
					want, wantErr := oracle.sell(oarlock.Entry{}, s)
					got, index, err := sell.ProposeIndexed(ctx, remote, s)
					requireSameOutcome(t, want, wantErr, got, err)
					proposed[index] = s
				default:
					want, wantErr := oracle.stock(s.Item)
					got, err := stock.Ask(ctx, remote, s.Item)
					requireSameOutcome(t, want, wantErr, got, err)
				}
				crash.Wait()
			}
			delete(proposed, 0) // The index of a retry may be unknown.
			require.Greater(t, len(proposed), 30)
			for item, err := range remote.Feed(ctx, 1, feed.Options{}) {
				require.NoError(t, err)
				d, isDelivery, err := supply.Decode(item.Command)
				require.NoError(t, err)
				s, isSale, err := sell.Decode(item.Command)
				require.NoError(t, err)
				require.NotEqual(t, isDelivery, isSale)
				if want, ok := proposed[item.Index]; ok {
					require.Equal(t, want, map[bool]any{true: d, false: s}[isDelivery])
				}
				delete(proposed, item.Index)
				if len(proposed) == 0 {
					break
				}
			}
		})
	}
}

func TestNamedCommandsPassTheConformanceSuite(t *testing.T) {
	smtest.Run(t, shopModel.New, smtest.Options{
		Command: func(r *rand.Rand) []byte {
			if r.IntN(2) == 0 {
				return sell.Encode(randomSale(r))
			}
			return supply.Encode(delivery{randomItem(r), r.IntN(3)})
		},
		Query:              func(r *rand.Rand) []byte { return stock.Encode(randomItem(r)) },
		SnapshotsUnchecked: true,
	})
}

func TestSuiteReportsATimeInTheLocalZone(t *testing.T) {
	m := oarlock.NewModel(map[int]time.Time{}, func(s map[int]time.Time, _ oarlock.Entry, n int) (int, error) {
		s[n] = time.Unix(int64(n), 0)
		return n, nil
	})
	report, err := smtest.Check(m.New, smtest.Options{Examples: [][]byte{m.Encode(1)}, Commands: 20, SnapshotsUnchecked: true})
	require.NoError(t, err)
	require.ErrorContains(t, report.Err(), "state[]: a time is in the local zone")
}

// Other languages depend on these bytes, and so does the log.
func TestNamedCallsHaveTheDocumentedEncoding(t *testing.T) {
	machine := shopModel.New()
	call := func(name string, argument any) []byte {
		encoded, err := msgpack.Marshal(argument)
		require.NoError(t, err)
		return slices.Concat([]byte{0xc1, 0xa0 + byte(len(name))}, []byte(name), encoded)
	}
	apply := func(command []byte) string {
		require.NoError(t, machine.(statemachine.Admitter).Admit(command))
		return string(machine.Apply(oarlock.Entry{Command: command}))
	}
	require.Equal(t, "\xc1\xa6supply\x81\xa5Count\x02", string(supply.Encode(delivery{Count: 2})))
	require.Equal(t, "\x92\xa0\x01", apply(call("supply", map[string]any{"Item": "nail", "Count": 1})))
	require.Equal(t, "\x92\xa0\x82\xa4Left\x00\xa2At\xd6\xff\x00\x00\x00\x07", apply(call("sell", []any{"nail", time.Unix(7, 0)})))
	require.Equal(t, "\x92\xa8sold out\xc0\xa8sold out", apply(call("sell", map[string]any{"Item": "nail"})))
	var released struct { // how 0.2.0 reads an answer
		Refused string
		Result  receipt
	}
	require.NoError(t, msgpack.Unmarshal([]byte(apply(sell.Encode(sale{Item: "nail"}))), &released))
	require.Equal(t, "sold out", released.Refused)
	require.Subset(t, machine.(statemachine.Typed).Schema(), []string{"command:sell struct", "command:sell.At time", "result:supply int"})

	for want, command := range map[string][]byte{
		`no command "steal"`:                call("steal", 1),
		`command:supply has no field "Tip"`: call("supply", map[string]int{"Tip": 1}),
		"only named commands":               {0x80},
	} {
		require.ErrorContains(t, machine.(statemachine.Admitter).Admit(command), want)
	}
	for want, query := range map[string][]byte{
		`no query "sell"`:                   call("sell", 1),
		`query:at-least has no field "Max"`: call("at-least", map[string]int{"Max": 1}),
	} {
		_, err := machine.Query(query)
		require.ErrorContains(t, err, want)
	}
	_, _, err := sell.Decode(call("sell", 1))
	require.ErrorContains(t, err, "cannot be decoded as oarlock_test.sale")
}

func TestMistakesInADeclarationPanic(t *testing.T) {
	type (
		timed  struct{ Leases oarlock.Timers }
		nested struct{ Inner timed }
		dated  struct{ time.Time }
	)
	plain := func() *oarlock.Model[map[int]int, struct{}, struct{}] { return oarlock.ModelOf(map[int]int{}) }
	nothing := func(map[int]int, oarlock.Entry, int) (int, error) { return 0, nil }
	for want, declare := range map[string]func(){
		"not a valid name":        func() { oarlock.NewCommand(plain(), "a.b", nothing) },
		"already has a command":   func() { m := plain(); oarlock.NewCommand(m, "a", nothing); oarlock.NewCommand(m, "a", nothing) },
		"after the model's first": func() { m := plain(); m.New(); oarlock.NewCommand(m, "a", nothing) },
		"already in use":          func() { m := plain(); m.New(); m.Errors(errSoldOut) },
		"cannot add version 2":    func() { oarlock.NewCommand(plain(), "a", nothing).Version(2, nothing) },
		"two errors":              func() { plain().Errors(errSoldOut, errors.New("sold out")) },
		"interface":               func() { oarlock.NewQuery(plain(), "a", func(map[int]int, int) (any, error) { return 0, nil }) },
		"call OnTimer":            func() { oarlock.ModelOf(&timed{}).New() },
		`no field "Lease"`:        func() { oarlock.ModelOf(&timed{}).OnTimer("Lease", nil) },
		"outermost struct":        func() { oarlock.ModelOf(&nested{}) },
		"omits the field Port": func() {
			oarlock.NewModel(map[int]int{}, func(map[int]int, oarlock.Entry, int) (e endpoint, _ error) { return e, nil }).Strict().New()
		},
		"embeds time.Time": func() { oarlock.ModelOf(&dated{}) },
	} {
		func() {
			defer func() { require.Contains(t, recover(), want) }()
			declare()
		}()
	}
}

// The new program has a named command, a timer and a version. The oracle is a number.
func TestModelGetsACommandAndTimersInARollingUpgrade(t *testing.T) {
	slowtest.Mark(t)
	type (
		oldState struct{ Sum int }
		state    struct {
			oarlock.Topics
			Sum   int
			Bonus oarlock.Timers
		}
	)
	before := oarlock.NewModel(&oldState{}, func(s *oldState, _ oarlock.Entry, n int) (int, error) { s.Sum += n; return s.Sum, nil })
	empty := &state{}
	empty.Bonus.Set(oarlock.Entry{}, "welcome", 0) // It is due at once, but only some replicas have it at first.
	after := oarlock.NewModel(empty, func(s *state, _ oarlock.Entry, n int) (int, error) { s.Sum += n; return s.Sum, nil }).
		OnTimer("Bonus", func(s *state, _ oarlock.Entry, _ string) { s.Sum += 1000 }).Version(2, nil, nil)
	promise := oarlock.NewCommand(after, "promise", func(*state, oarlock.Entry, time.Duration) (string, error) { return "version 1", nil }).
		Version(2, func(s *state, e oarlock.Entry, wait time.Duration) (string, error) {
			s.Bonus.Set(e, "promised", wait)
			return "promised", nil
		})
	sumAbove := oarlock.NewQuery(after, "sum-above", func(s *state, n int) (int, error) {
		if s.Sum <= n {
			return 0, oarlock.NotYet()
		}
		return s.Sum, nil
	})
	for seed := range uint64(3) {
		bubble.Test(t, func(t *testing.T) {
			t.Log("seed", seed)
			ctx, r, sum := t.Context(), rand.New(rand.NewPCG(seed, 0)), 0
			rollOut(t, before.New, after.New, func(cluster *servertest.Cluster, upgraded int) {
				require.NoError(t, cluster.Client().TransferLeadership(ctx, oarlock.ServerID(1+r.IntN(3))))
				if answer, err := promise.Propose(ctx, cluster, time.Minute); upgraded < 3 {
					require.ErrorIs(t, err, oarlock.ErrRejected)
				} else {
					require.NoError(t, err)
					require.Equal(t, "promised", answer)
					got, err := sumAbove.Ask(ctx, cluster.Client(), sum+1000)
					require.NoError(t, err)
					sum += 2000
					require.Equal(t, sum, got)
				}
				n := r.IntN(100)
				got, err := after.Propose(ctx, cluster, n)
				require.NoError(t, err)
				sum += n
				require.Equal(t, sum, got)
				require.NotContains(t, checkStates(t, cluster), server.OutcomeNotCompared)
				_, err = cluster.Client().TakeSnapshot(ctx, cluster.Addresses()[r.IntN(3)])
				require.NoError(t, err)
			})
		})
	}
}

func TestNameOutsideTheSchemaHasTheResultOfAProgramWithoutIt(t *testing.T) {
	without, with := wordsModel(), wordsModel()
	forget := oarlock.NewCommand(with, "forget", func(s map[string]int, _ oarlock.Entry, word string) (int, error) { return s[word], nil })
	old, current := without.New().(modelMachine), with.New().(modelMachine)
	entry := oarlock.Entry{Index: 9, Command: forget.Encode("hello")}
	for want, schema := range map[string]statemachine.Schema{"needs a finalized group": {Legacy: true}, "when every member has it": {Items: old.Schema()}} {
		require.NoError(t, errors.Join(old.SetSchema(schema), current.SetSchema(schema)))
		require.Contains(t, string(old.Apply(entry)), "cannot be decoded as string")
		require.Equal(t, old.Apply(entry), current.Apply(entry))
		require.ErrorContains(t, current.Admit(entry.Command), want)
	}
	require.NoError(t, old.SetSchema(statemachine.Schema{Items: current.Schema()}))
	require.Error(t, old.Admit(entry.Command))
	require.PanicsWithError(t, `oarlock: entry 9: the group has the command "forget", which this program lacks; `+
		"this is probably an older program: start one that has the command", func() { old.Apply(entry) })
}

// Each waiter must return with the first state that satisfies it. The writer stops until it has, so no later write can
// hide a lost wake-up.
func TestWaitersReturnWhenTheirConditionHolds(t *testing.T) {
	t.Parallel()
	ctx := testcluster.Context(t)
	node, err := oarlock.Create(testOptions(t, t.TempDir(), 1, freeAddress(t), shopModel.New()))
	require.NoError(t, err)
	closeAtCleanup(t, node)

	var idleCalls atomic.Int32
	idle, stopIdle := context.WithCancel(ctx)
	idleErr := make(chan error)
	go func() {
		idleErr <- shopModel.Wait(idle, node, func(*shop) bool { idleCalls.Add(1); return false }, "idle")
	}()

	r, counts, waiters := rand.New(rand.NewPCG(1, 0)), map[string]int{}, map[delivery][]chan int{}
	for range 100 {
		item, kind, seen := randomItem(r), r.IntN(3), make(chan int, 1)
		want := delivery{item, counts[item] + 1 + r.IntN(3)}
		waiters[want] = append(waiters[want], seen)
		go func() {
			var got int
			var err error
			if kind == 2 {
				got, err = atLeast.Ask(ctx, node.Client(), want)
			} else {
				err = shopModel.Wait(ctx, node, func(s *shop) bool { got = s.Stock[item]; return got >= want.Count }, []string{item}[:kind]...)
			}
			if err != nil {
				got = -1
			}
			seen <- got
		}()
		supplied := randomItem(r)
		counts[supplied], err = supply.Propose(ctx, node, delivery{supplied, 1})
		require.NoError(t, err)
		for _, seen := range waiters[delivery{supplied, counts[supplied]}] {
			require.Equal(t, counts[supplied], <-seen)
		}
	}
	stopIdle()
	require.ErrorIs(t, <-idleErr, context.Canceled)
	require.Less(t, idleCalls.Load(), int32(10), "writes to other topics must not run the function")
}

func TestExistingDataMovesIntoAModel(t *testing.T) {
	t.Parallel()
	type state struct {
		Sum, Factor int
		Bonus       oarlock.Timers
	}
	m := oarlock.ModelOf(&state{}).OnTimer("Bonus", func(s *state, _ oarlock.Entry, _ string) { s.Sum += 100 }).
		Version(2, func(s *state, _ oarlock.Entry) error { s.Factor += 3; return nil }, nil)
	add := oarlock.NewCommand(m, "add", func(s *state, _ oarlock.Entry, n int) (int, error) { s.Sum += s.Factor * n; return s.Sum, nil })
	ctx := testcluster.Context(t)
	file := filepath.Join(t.TempDir(), "existing.backup")
	_, err := oarlock.BackupMachine(ctx, file, m.NewWith(func(s *state) {
		s.Sum = 20
		s.Bonus.Set(oarlock.Entry{}, "soon", time.Millisecond)
	}), server.MachineBackupOptions{})
	require.NoError(t, err)
	node, err := oarlock.Restore(testOptions(t, t.TempDir(), 1, freeAddress(t), m.New()), file)
	require.NoError(t, err)
	closeAtCleanup(t, node)
	require.NoError(t, m.Wait(ctx, node, func(s *state) bool { return s.Sum > 20 }))
	sum, err := add.Propose(ctx, node, 1)
	require.NoError(t, err)
	require.Equal(t, 123, sum)
}
