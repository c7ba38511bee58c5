package edits

import (
	"context"
	"errors"
	"iter"
	"maps"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
)

// A shop has three releases. The second adds the table Index, and fills it in the existing command. The third is the
// correction of the second: it fills the table in a new version.
const (
	withoutIndex = iota
	withEarlyIndex
	withVersionedIndex
)

// The kinds of requests to a shop.
const (
	order        = "order"         // the second release writes to the table first, and so refuses it until the activation
	invalidOrder = "invalid order" // the same, but every release refuses it
	gift         = "gift"          // no release writes to the table
)

type request struct {
	Kind string
	ID   int
}

// orders holds the ids of a shop's orders and gifts.
type orders interface {
	Put(id int, kind string)
	All() iter.Seq2[int, string]
}

type orderMap map[int]string

func (m orderMap) Put(id int, kind string)     { m[id] = kind }
func (m orderMap) All() iter.Seq2[int, string] { return maps.All(m) }

type (
	shopState[O any]    struct{ Orders O }
	indexedState[O any] struct {
		Orders O
		Index  oarlock.Table[int, bool]
	}
	// stock is what a replica holds.
	stock struct {
		Orders map[int]string
		Index  map[int]bool
	}
)

var errInvalidOrder = errors.New("the order is invalid")

func store(into orders, r request) (bool, error) {
	if r.Kind == invalidOrder {
		return false, errInvalidOrder
	}
	into.Put(r.ID, r.Kind)
	return true, nil
}

type proposer = interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
}

// A shop is a series of releases, with the calls that all of them understand.
type shop struct {
	releases [3]func() statemachine.StateMachine
	propose  func(context.Context, proposer, request) (bool, error)
	stock    *oarlock.Query[bool, stock]
	// note calls a command that the first release lacks. It stores the negative of its argument in Index.
	note func(context.Context, proposer, int) (bool, error)
}

// shops has a shop whose orders are in a map, so that Index is its first table, and one with its orders in a table.
var shops = []shop{
	newShop(func() orderMap { return orderMap{} }, func(m *orderMap) orders { return *m }),
	newShop(func() (t oarlock.Table[int, string]) { return t }, func(t *oarlock.Table[int, string]) orders { return t }),
}

func newShop[O any](empty func() O, open func(*O) orders) (s shop) {
	first := oarlock.NewModel(&shopState[O]{empty()}, func(s *shopState[O], _ oarlock.Entry, r request) (bool, error) {
		return store(open(&s.Orders), r)
	}).NotAtomic()
	s.propose = first.Propose
	s.stock = oarlock.NewQuery(first, "stock", func(s *shopState[O], _ bool) (stock, error) {
		return stock{Orders: maps.Collect(open(&s.Orders).All())}, nil
	})
	storeOnly := func(s *indexedState[O], _ oarlock.Entry, r request) (bool, error) { return store(open(&s.Orders), r) }
	storeWithIndex := func(s *indexedState[O], e oarlock.Entry, r request) (bool, error) {
		if r.Kind != gift {
			s.Index.Put(r.ID, true)
		}
		return storeOnly(s, e, r)
	}
	fillIndex := func(s *indexedState[O], _ oarlock.Entry) error {
		for id, kind := range open(&s.Orders).All() {
			if kind == order {
				s.Index.Put(id, true)
			}
		}
		return nil
	}
	second := oarlock.NewModel(&indexedState[O]{Orders: empty()}, storeWithIndex).NotAtomic()
	third := oarlock.NewModel(&indexedState[O]{Orders: empty()}, storeOnly).NotAtomic().Version(2, fillIndex, storeWithIndex)
	for _, m := range []*oarlock.Model[*indexedState[O], request, bool]{second, third} {
		s.note = oarlock.NewCommand(m, "note", func(s *indexedState[O], _ oarlock.Entry, id int) (bool, error) {
			s.Index.Put(-id, true)
			return true, nil
		}).Propose
		oarlock.NewQuery(m, "stock", func(s *indexedState[O], _ bool) (stock, error) {
			return stock{maps.Collect(open(&s.Orders).All()), maps.Collect(s.Index.All())}, nil
		})
	}
	s.releases = [...]func() statemachine.StateMachine{first.New, second.New, third.New}
	return s
}

// layer lists the interfaces of a model's state machine.
type layer interface {
	statemachine.StateMachine
	statemachine.Hasher
	statemachine.Typed
	statemachine.Versioned
	statemachine.Admitter
	statemachine.Inspector
	DeclaresTables() bool
	TakePanic() error
}

// A build is a machine that counts as a program of its own, although all releases are in one executable.
type build struct {
	layer
	number uint64
}

func (b build) Build() uint64 { return b.number }

// A timedBuild is a build whose model has timers.
type timedBuild struct {
	build
	statemachine.Scheduled
}

// buildOf returns a machine as the build with the given number. Each of its hashes takes hashTime.
func buildOf(m statemachine.StateMachine, number int, hashTime time.Duration) statemachine.StateMachine {
	b := build{largeState{m.(layer), hashTime}, uint64(number)}
	if timers, ok := m.(statemachine.Scheduled); ok {
		return timedBuild{b, timers}
	}
	return b
}

// A largeState needs some time for each hash.
type largeState struct {
	layer
	hashTime time.Duration
}

func (s largeState) StateHash() uint64 {
	time.Sleep(s.hashTime)
	return s.layer.StateHash()
}
