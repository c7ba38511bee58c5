package tables

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/topics"
	"github.com/oarlock/oarlock/statemachine"
)

type (
	euroBank struct{ Money oarlock.Table[int, int] }
	// The first fill multiplies by 100, and the second adds 7. So each shows if it runs twice, or out of turn.
	centBank struct {
		oarlock.Topics
		Money   oarlock.Table[int, int]
		ToCents oarlock.Fill
		AddGift oarlock.Fill
	}
	bankOrder struct {
		Kind, From, To int
		Fails          bool
	}
)

const (
	orderMove = iota
	orderCopy
	orderAdd
	orderTouchAll
	orderSumPage
	orderCreate
	orderKinds
)

var errBankOrder = errors.New("the order has failed")

// executeOrder returns what it has read.
func executeOrder(money *oarlock.Table[int, int], o bankOrder) (read int, err error) {
	read, found := money.Get(o.From)
	switch {
	case o.Kind == orderMove && found:
		money.Delete(o.From)
		money.Put(o.To, read)
	case o.Kind == orderCopy && found:
		money.Put(o.To, read)
	case o.Kind == orderAdd && found:
		money.Put(o.From, read+2)
		read, _ = money.Get(o.From)
		money.Put(o.From, read)
	case o.Kind == orderTouchAll:
		for key, value := range maps.Collect(money.All()) {
			if key%7 == o.To%7 {
				money.Put(key, value)
			}
		}
	case o.Kind == orderSumPage:
		page, err := money.Page(money.AtLeast(o.To), "", 3)
		if err != nil {
			return 0, err
		}
		for _, value := range page.Rows {
			read += value
		}
	case o.Kind == orderCreate:
		money.Put(o.To, 5)
	}
	if o.Fails {
		return 0, errBankOrder
	}
	return read, nil
}

var euroModel = oarlock.NewModel(&euroBank{}, func(s *euroBank, _ oarlock.Entry, o bankOrder) (int, error) {
	s.Money.Put(o.To, o.From)
	return 0, nil
})

func newCentModel(batchRows int) (*oarlock.Model[*centBank, bankOrder, int], **centBank) {
	latest := new(*centBank)
	m := oarlock.NewModel(&centBank{}, func(s *centBank, _ oarlock.Entry, o bankOrder) (int, error) {
		*latest = s
		return executeOrder(&s.Money, o)
	})
	oarlock.NewFill(m, "ToCents", "Money", func(_, n int) (int, error) {
		if n < 0 {
			return 12345, errors.New("a debt")
		}
		return n * 100, nil
	}).BatchRows(batchRows)
	oarlock.NewFill(m, "AddGift", "Money", func(_, n int) (int, error) { return n + 7, nil }).BatchRows(batchRows)
	return m, latest
}

// bankReplica executes orders during the fills.
type bankReplica struct {
	t      *testing.T
	model  *oarlock.Model[*centBank, bankOrder, int]
	state  **centBank
	level  uint64
	m      modelMachine
	now    time.Duration
	result []byte
}

func startBankReplica(t *testing.T, level uint64, batchRows int, euros map[int]int) *bankReplica {
	old := euroModel.New().(modelMachine)
	require.NoError(t, old.SetSchema(statemachine.Schema{Items: old.Schema(), Level: level}))
	for key, value := range euros {
		old.Apply(oarlock.Entry{Command: euroModel.Encode(bankOrder{To: key, From: value})})
	}
	b := &bankReplica{t: t, level: level, m: old}
	b.model, b.state = newCentModel(batchRows)
	b.restart()
	require.NoError(t, b.m.ChangeSchema(b.m.Schema()))
	return b
}

func (b *bankReplica) restart() {
	stage := stageOf(b.t, b.m)
	b.m = b.model.New().(modelMachine)
	require.NoError(b.t, stage.restoreAt(b.level, b.m))
}

func (b *bankReplica) execute(o bankOrder, after time.Duration) {
	b.now += after
	b.result = slices.Clone(b.m.Apply(oarlock.Entry{Time: int64(b.now), Command: b.model.Encode(o)}))
}

func (b *bankReplica) finish() map[int]int {
	for range 1000 {
		b.execute(bankOrder{Kind: orderKinds}, time.Minute)
		if s := *b.state; s.ToCents.Done() && s.AddGift.Done() {
			return maps.Collect(s.Money.All())
		}
	}
	require.FailNow(b.t, "the fills do not end")
	return nil
}

// The oracle has filled all rows before the first order.
func TestCommandsDuringAFillActAsIfItWereDone(t *testing.T) {
	seed := testcluster.Seed(t)
	for run := range uint64(30) {
		r, euros := rand.New(rand.NewPCG(seed, run)), make(map[int]int)
		for range 1 + r.IntN(30) {
			euros[5+r.IntN(30)] = 1 + r.IntN(9)
		}
		batchRows := 1 + r.IntN(3)
		oracle, steady, restarted := startBankReplica(t, 4, 100, euros), startBankReplica(t, 4, batchRows, euros), startBankReplica(t, 4, batchRows, euros)
		for key, value := range oracle.finish() {
			require.Equal(t, euros[key]*100+7, value)
		}
		for range 100 {
			o := bankOrder{Kind: r.IntN(orderKinds), From: r.IntN(40), To: r.IntN(40), Fails: r.IntN(5) == 0}
			pause := time.Duration(r.IntN(15)) * time.Millisecond
			if r.IntN(10) == 0 {
				restarted.restart()
			}
			for _, b := range []*bankReplica{oracle, steady, restarted} {
				b.execute(o, pause)
				require.Equal(t, oracle.result, b.result, "run %d, %+v", run, o)
			}
			require.Equal(t, steady.m.StateHash(), restarted.m.StateHash())
		}
		require.Equal(t, oracle.finish(), restarted.finish())
	}
}

func TestCommandCanCorrectARowThatTheFillRefuses(t *testing.T) {
	b := startBankReplica(t, 4, 1, map[int]int{1: 2, 2: -1})
	b.execute(bankOrder{Kind: orderAdd, From: 2}, 0)
	require.Equal(t, map[int]int{1: 207, 2: 107}, b.finish())
}

func TestCommandCannotChangeTheMemoryOfAFillsFunction(t *testing.T) {
	type before struct{ Tags oarlock.Table[int, []int] }
	type after struct {
		Tags oarlock.Table[int, []int]
		Fill oarlock.Fill
	}
	first := oarlock.NewModel(&before{}, func(s *before, _ oarlock.Entry, key int) (bool, error) {
		s.Tags.Put(key, nil)
		return true, nil
	})
	second := oarlock.NewModel(&after{}, func(s *after, _ oarlock.Entry, key int) (bool, error) {
		tags, _ := s.Tags.Get(key)
		tags[0]++
		return true, nil
	})
	defaults := []int{1}
	oarlock.NewFill(second, "Fill", "Tags", func(int, []int) ([]int, error) { return defaults, nil }).BatchRows(1)
	old, m := first.New().(modelMachine), second.New().(modelMachine)
	require.NoError(t, old.SetSchema(statemachine.Schema{Items: old.Schema(), Level: 4}))
	for key := range 2 {
		old.Apply(oarlock.Entry{Command: first.Encode(key)})
	}
	require.NoError(t, stageOf(t, old).restoreAt(4, m))
	require.NoError(t, m.ChangeSchema(m.Schema()))
	m.Apply(oarlock.Entry{Command: second.Encode(1)})
	require.Nil(t, m.(interface{ TakePanic() error }).TakePanic(), "the command has got an unfilled row")
	require.Equal(t, []int{1}, defaults)
}

func TestFillThatHasBegunAtLevel3KeepsItsRules(t *testing.T) {
	b := startBankReplica(t, 3, 1, map[int]int{1: 1, 2: 2, 3: 3})
	b.level = 4
	b.restart()
	b.execute(bankOrder{Kind: orderMove, From: 3, To: 0}, 0)
	b.execute(bankOrder{Kind: orderCreate, To: 2}, 0)
	require.Equal(t, map[int]int{0: 3 + 7, 1: 107, 2: 507}, b.finish())
}

func TestBatchOfAFillWakesEveryTopic(t *testing.T) {
	b := startBankReplica(t, 4, 1, map[int]int{1: 1, 2: 2})
	b.execute(bankOrder{Kind: orderKinds}, 0)
	for pause, wakesAll := range map[time.Duration]bool{0: false, time.Second: true} {
		marks := (*topics.Set)(&(*b.state).Topics)
		marks.Begin()
		b.execute(bankOrder{Kind: orderKinds}, pause)
		_, all := marks.End()
		require.Equal(t, wakesAll, all)
	}
}

func TestEarlyWriteOfAFieldThatAFillWillComputeLeavesNoNote(t *testing.T) {
	old := unfilledModel.New().(modelMachine)
	filling, _ := newFilledModel(1, false)
	for notes, program := range []func() statemachine.StateMachine{filling.New, droppedFillModel.New} {
		m := program().(modelMachine)
		require.NoError(t, m.SetSchema(statemachine.Schema{Items: old.Schema(), Level: 4}))
		m.Apply(oarlock.Entry{Command: filling.Encode(price{1, 1})})
		m.StateHash()
		require.Len(t, m.Inspect().Notes, notes)
	}
}
