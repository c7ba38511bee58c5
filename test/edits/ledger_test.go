package edits

import (
	"errors"
	"maps"
	"strconv"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
)

// A ledger books payments. Its releases are faulty or correct edits of the first, and differ only for payments with a fee.
type (
	booking struct {
		ID, Amount int
		HasFee     bool
	}
	// booked has the amount of each payment, by its id.
	booked = map[int]int

	// S is a type that encodes itself.
	ledger[S comparable] struct {
		Booked, Fees booked
		Last         S
		Rows         oarlock.Table[int, ledgerRow[S]]
	}
	ledgerRow[S comparable] struct {
		Amount  int
		Stamp   S
		ByStamp map[S]struct{ Amount int }
	}
	ledgerWithField struct {
		Booked, Fees booked
		Last         stamp
		Rows         oarlock.Table[int, ledgerRow[stamp]]
		Moved        booked
	}
	ledgerWithTable struct {
		Booked, Fees booked
		Last         stamp
		Rows         oarlock.Table[int, ledgerRow[stamp]]
		Moved        oarlock.Table[int, int]
	}

	stamp        struct{ id int }
	renamedStamp struct{ number int }
)

func (s stamp) MarshalText() ([]byte, error)        { return []byte(strconv.Itoa(s.id)), nil }
func (s renamedStamp) MarshalText() ([]byte, error) { return []byte(strconv.Itoa(s.number)), nil }

func (s *stamp) UnmarshalText(text []byte) (err error) {
	s.id, err = strconv.Atoi(string(text))
	return err
}

func (s *renamedStamp) UnmarshalText(text []byte) (err error) {
	s.number, err = strconv.Atoi(string(text))
	return err
}

// net is the oracle for one payment.
func (b booking) net() int {
	if b.HasFee {
		return b.Amount - 1
	}
	return b.Amount
}

var errNoAmount = errors.New("the payment has no amount")

// book executes a payment as the first release does. Its result is the whole ledger, so that any wrong state shows.
func book[S comparable](into booked, last *S, rows *oarlock.Table[int, ledgerRow[S]], s S, b booking) (booked, error) {
	if b.Amount == 0 {
		return nil, errNoAmount
	}
	into[b.ID], *last = b.net(), s
	rows.Put(b.ID, ledgerRow[S]{b.Amount, s, map[S]struct{ Amount int }{s: {b.Amount}}})
	return maps.Clone(into), nil
}

func bookFirst(l *ledger[stamp], _ oarlock.Entry, b booking) (booked, error) {
	return book(l.Booked, &l.Last, &l.Rows, stamp{b.ID}, b)
}

func newLedger[S comparable]() *ledger[S] { return &ledger[S]{Booked: booked{}, Fees: booked{}} }

type ledgerRelease struct {
	name string
	new  func() statemachine.StateMachine
}

func ledgerReleaseOf[S any](name string, m *oarlock.Model[S, booking, booked], read func(S) booked) ledgerRelease {
	oarlock.NewQuery(m, "booked", func(s S, _ bool) (booked, error) { return read(s), nil })
	return ledgerRelease{name, m.NotAtomic().New}
}

// editedLedger returns a release that runs edit after each payment with a fee.
func editedLedger(name string, edit func(*ledger[stamp], booking)) ledgerRelease {
	m := oarlock.NewModel(newLedger[stamp](), func(l *ledger[stamp], e oarlock.Entry, b booking) (booked, error) {
		_, err := bookFirst(l, e, b)
		if err == nil && b.HasFee {
			edit(l, b)
		}
		return maps.Clone(l.Booked), err
	})
	return ledgerReleaseOf(name, m.Version(2, nil, nil), func(l *ledger[stamp]) booked { return l.Booked })
}

func ledgerWithMovedField(name string, moves bool) ledgerRelease {
	empty := &ledgerWithField{Booked: booked{}, Fees: booked{}, Moved: booked{}}
	return ledgerReleaseOf(name, oarlock.NewModel(empty, func(l *ledgerWithField, _ oarlock.Entry, b booking) (booked, error) {
		l.Moved[b.ID] = b.Amount
		if moves && b.HasFee {
			return maps.Clone(l.Booked), nil
		}
		return book(l.Booked, &l.Last, &l.Rows, stamp{b.ID}, b)
	}), func(l *ledgerWithField) booked { return l.Booked })
}

func ledgerWithMovedTable(name string) ledgerRelease {
	empty := &ledgerWithTable{Booked: booked{}, Fees: booked{}}
	return ledgerReleaseOf(name, oarlock.NewModel(empty, func(l *ledgerWithTable, _ oarlock.Entry, b booking) (booked, error) {
		if b.HasFee {
			l.Moved.Put(b.ID, b.Amount)
		}
		return book(l.Booked, &l.Last, &l.Rows, stamp{b.ID}, b)
	}), func(l *ledgerWithTable) booked { return l.Booked })
}

var (
	ledgerCalls = oarlock.NewModel(newLedger[stamp](), bookFirst).NotAtomic()
	readLedger  = oarlock.NewQuery(ledgerCalls, "booked", func(l *ledger[stamp], _ bool) (booked, error) { return l.Booked, nil })
	firstLedger = ledgerRelease{"first", ledgerCalls.New}

	// Each faulty release also has something to activate, which would end the way back.
	faultyLedgers = []ledgerRelease{
		editedLedger("a higher fee", func(l *ledger[stamp], b booking) { l.Booked[b.ID] -= 4 }),
		editedLedger("a write moves to another field", func(l *ledger[stamp], b booking) {
			l.Fees[b.ID] = l.Booked[b.ID]
			delete(l.Booked, b.ID)
		}),
		editedLedger("another row", func(l *ledger[stamp], b booking) {
			row, _ := l.Rows.Get(b.ID)
			row.Amount++
			l.Rows.Put(b.ID, row)
		}),
		ledgerWithMovedField("a write moves to a new field", true),
		ledgerWithMovedTable("an early write"),
	}

	correctLedgers = []ledgerRelease{
		editedLedger("a new version", func(*ledger[stamp], booking) {}),
		ledgerWithMovedField("a new field", false),
		ledgerReleaseOf("a reworded error", oarlock.NewModel(newLedger[stamp](), func(l *ledger[stamp], e oarlock.Entry, b booking) (booked, error) {
			if b.Amount == 0 {
				return nil, errors.New("please name an amount")
			}
			return bookFirst(l, e, b)
		}).Version(2, nil, nil), func(l *ledger[stamp]) booked { return l.Booked }),
		ledgerReleaseOf("a renamed private field", oarlock.NewModel(newLedger[renamedStamp](),
			func(l *ledger[renamedStamp], _ oarlock.Entry, b booking) (booked, error) {
				return book(l.Booked, &l.Last, &l.Rows, renamedStamp{b.ID}, b)
			}).Version(2, nil, nil), func(l *ledger[renamedStamp]) booked { return l.Booked }),
	}
)
