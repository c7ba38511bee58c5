package main

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
)

// This file has the recipes of docs/go/tables.md that sessions do not need.

type shop struct {
	Customers oarlock.Table[string, customer] // by name
	Orders    oarlock.Table[uint64, order]    // by number
}

type customer struct {
	Mail   string
	Credit int
}

type order struct {
	Customer string
	Price    int
}

var shopModel = oarlock.ModelOf(&shop{
	Customers: oarlock.Indexed(byMail),
	Orders:    oarlock.Indexed(byCustomer),
}).Named("shop")

var buy = oarlock.NewCommand(shopModel, "buy", func(s *shop, e oarlock.Entry, o order) (uint64, error) {
	s.Orders.Put(e.Index, o)
	c, _ := s.Customers.Get(o.Customer)
	if c.Credit < o.Price {
		return 0, errors.New("the credit is too low") // This also undoes the order.
	}
	c.Credit -= o.Price
	s.Customers.Put(o.Customer, c)
	return e.Index, nil
})

var byMail = oarlock.NewIndex(func(_ string, c customer) []string { return []string{c.Mail} })

func (s *shop) putCustomer(name string, c customer) error {
	for owner := range byMail.Find(&s.Customers, c.Mail) {
		if owner != name {
			return errors.New("another customer has this address")
		}
	}
	s.Customers.Put(name, c)
	return nil
}

var byCustomer = oarlock.NewIndex(func(_ uint64, o order) []string { return []string{o.Customer} })

func (s *shop) newestOrders(customer, cursor string) (oarlock.Page[uint64, order], error) {
	return s.Orders.Page(byCustomer.Of(&s.Orders).Prefix(customer, 1).Backward(), cursor, 20)
}

// alone runs commands on a state machine, without a server.
type alone struct{ machine oarlock.StateMachine }

func (a alone) Propose(_ context.Context, command []byte) ([]byte, error) {
	return a.machine.Apply(oarlock.Entry{Command: command}), nil
}

func TestRefusedOrderIsNotStored(t *testing.T) {
	to := alone{shopModel.New()}
	hash := to.machine.(statemachine.Hasher).StateHash
	empty := hash()
	_, err := buy.Propose(t.Context(), to, order{"ada", 1})
	require.ErrorContains(t, err, "too low")
	require.Equal(t, empty, hash())
	_, err = buy.Propose(t.Context(), to, order{"ada", 0})
	require.NoError(t, err)
	require.NotEqual(t, empty, hash())
}

func TestMailAddressIsUnique(t *testing.T) {
	var s shop
	require.NoError(t, s.putCustomer("ada", customer{Mail: "a@example.com"}))
	require.NoError(t, s.putCustomer("ada", customer{Mail: "a@example.com", Credit: 1}))
	require.Error(t, s.putCustomer("bob", customer{Mail: "a@example.com"}))
}

func TestPagesHaveTheNewestOrdersFirst(t *testing.T) {
	var s shop
	for i := range 50 {
		s.Orders.Put(uint64(i), order{[]string{"ada", "bob"}[i%2], i})
	}
	first, err := s.newestOrders("bob", "")
	require.NoError(t, err)
	require.Equal(t, []order{{"bob", 49}, {"bob", 47}}, first.Rows[:2])
	last, err := s.newestOrders("bob", first.Next)
	require.NoError(t, err)
	require.Equal(t, []uint64{9, 7, 5, 3, 1}, last.Keys)
	require.Empty(t, last.Next)
}
