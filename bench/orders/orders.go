// Package orders has one application twice: on oarlock's tables, and on hashicorp/raft with go-memdb. It keeps orders by
// their IDs, with one index of their customers and one of their statuses.
package orders

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// These types are exported because net/rpc requires it.
type (
	// An Order is a row.
	Order struct {
		ID, Customer, Status, Note string
		Cents                      int64
		Quantity                   int
		Updated                    time.Time
		Tags                       []string
	}

	// Change is the command that is measured. It moves an order in one of the indexes.
	Change struct {
		ID, Status string
		Cents      int64
	}

	// A Selection begins at an ID, or else has the orders of a customer.
	Selection struct{ From, Customer string }
)

// span is the command that adds the orders with the numbers [From, To).
type span struct{ From, To, Total int }

const (
	// ListRows is the length of every list, and so the number of each customer's orders. It must divide the table's size.
	ListRows    = 100
	rowsOfASpan = 2000
)

var statuses = []string{"placed", "paid", "packed", "shipped", "delivered", "returned", "refunded", "cancelled"}

var errWrongResult = errors.New("a call has a wrong result")

func idOf(n int) string       { return fmt.Sprintf("order-%08d", n) }
func customerOf(n int) string { return fmt.Sprint("customer-", n, "@example.com") }

// newOrder spreads the orders of a customer over the whole table.
func newOrder(n, total int) Order {
	return Order{
		ID: idOf(n), Customer: customerOf(n % (total / ListRows)), Status: statuses[n*7%len(statuses)],
		Note: fmt.Sprint("leave at door ", n%977), Cents: int64(n * 31 % 100_000), Quantity: 1 + n%5,
		Updated: time.Unix(1_700_000_000+int64(n), 1).UTC(), Tags: []string{fmt.Sprint("depot-", n%100), "web"},
	}
}

// A service has the calls whose results pass through MessagePack, as an answer to another process must. Reads are linearizable.
type service interface {
	change(context.Context, Change) error
	ask(ctx context.Context, id string) (Order, error)
	askList(context.Context, Selection) ([]Order, error)
}

// A leader is the server in the callers' process.
type leader interface {
	service
	add(context.Context, span) error
	// readList encodes nothing.
	readList(ctx context.Context, of Selection, visit func(*Order)) error
}

// A Caller makes random calls, and checks their results.
type Caller struct {
	leader         leader
	remote         service // reaches the leader over one connection
	ids, customers []string
}

// newCaller fills the table.
func newCaller(ctx context.Context, l leader, remote service, rows int) (*Caller, error) {
	c := &Caller{leader: l, remote: remote}
	for n := range rows {
		c.ids = append(c.ids, idOf(n))
	}
	for n := range rows / ListRows {
		c.customers = append(c.customers, customerOf(n))
	}
	for from := 0; from < rows; from += rowsOfASpan {
		if err := l.add(ctx, span{from, min(from+rowsOfASpan, rows), rows}); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// A Call is a row of the benchmark.
type Call struct {
	Name, Title string
	Make        func(context.Context, *Caller) error
}

// Calls has the reads first, so that no snapshot of the updates runs beside them.
var Calls = []Call{
	{"get", "a query of one row", func(ctx context.Context, c *Caller) error { return c.get(ctx, c.leader) }},
	{"list", "a query of a range of 100", func(ctx context.Context, c *Caller) error { return list(ctx, c.leader, c.byID()) }},
	{"find", "a query of 100 through an index", func(ctx context.Context, c *Caller) error { return list(ctx, c.leader, c.byCustomer()) }},
	{"read-list", "a range of 100, not encoded", func(ctx context.Context, c *Caller) error { return c.read(ctx, c.byID()) }},
	{"read-find", "100 through an index, not encoded", func(ctx context.Context, c *Caller) error { return c.read(ctx, c.byCustomer()) }},
	{"remote-get", "one row, over TCP", func(ctx context.Context, c *Caller) error { return c.get(ctx, c.remote) }},
	{"remote-list", "a range of 100, over TCP", func(ctx context.Context, c *Caller) error { return list(ctx, c.remote, c.byID()) }},
	{"update", "an update", func(ctx context.Context, c *Caller) error { return c.update(ctx, c.leader) }},
	{"remote-update", "an update, over TCP", func(ctx context.Context, c *Caller) error { return c.update(ctx, c.remote) }},
}

func pick(all []string) string { return all[rand.IntN(len(all))] }

func (c *Caller) byID() Selection       { return Selection{From: pick(c.ids[:len(c.ids)-ListRows+1])} }
func (c *Caller) byCustomer() Selection { return Selection{Customer: pick(c.customers)} }

func (c *Caller) update(ctx context.Context, s service) error {
	return s.change(ctx, Change{ID: pick(c.ids), Status: pick(statuses), Cents: rand.Int64N(100_000)})
}

func (c *Caller) get(ctx context.Context, s service) error {
	id := pick(c.ids)
	found, err := s.ask(ctx, id)
	return expect(found.ID == id, err)
}

func list(ctx context.Context, s service, of Selection) error {
	found, err := s.askList(ctx, of)
	return expect(len(found) == ListRows && len(found[ListRows-1].Tags) == 2, err)
}

func (c *Caller) read(ctx context.Context, of Selection) error {
	count := 0
	err := c.leader.readList(ctx, of, func(o *Order) { count += min(o.Quantity, 1) })
	return expect(count == ListRows, err)
}

func expect(isRight bool, err error) error {
	if err == nil && !isRight {
		return errWrongResult
	}
	return err
}
