package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/raft"
)

// The shop is an application with one large table and up to six indexes. It runs as a single server.
type (
	shop struct{ Orders oarlock.Table[int, order] }

	order struct {
		Customer, Product, Status string
		Created, Due              time.Time
		Cents                     int
		Address, Note             string
	}

	// orderSpan selects the orders with the positions From to To, excluding To, in a fixed shuffle of Total orders.
	orderSpan struct{ From, To, Total, Revision int }
)

const (
	shopIndexesMax   = 6
	updatesPerSecond = 500
	updateClients    = 50
	// shuffleStep is a prime above any number of orders, so its multiples visit each order once.
	shuffleStep = 2_654_435_761
)

// newOrder returns an order of about 200 bytes. Its note is random, so compression gains little.
func newOrder(id, revision int) order {
	random := rand.New(rand.NewPCG(uint64(id), uint64(revision)))
	created := time.Unix(1_700_000_000+int64(id), 0).UTC()
	return order{
		Customer: fmt.Sprint("customer-", id*7919%100_003), Product: fmt.Sprint("product-", id%5000), Status: fmt.Sprint("step-", revision%5),
		Created: created, Due: created.Add(time.Duration(random.IntN(1000)) * time.Hour), Cents: id * 31 % 100_000,
		Address: fmt.Sprint(id%200, " Harbour Street, district ", id%977),
		Note:    fmt.Sprintf("%016x%016x%016x%016x%016x", random.Uint64(), random.Uint64(), random.Uint64(), random.Uint64(), random.Uint64()),
	}
}

func indexOfOrders[I comparable](key func(order) I) *oarlock.Index[I, int, order] {
	return oarlock.NewIndex(func(_ int, o order) []I { return []I{key(o)} })
}

var (
	byCustomer = indexOfOrders(func(o order) string { return o.Customer })
	byStatus   = indexOfOrders(func(o order) string { return o.Status })
	byDue      = indexOfOrders(func(o order) time.Time { return o.Due })
	byProduct  = indexOfOrders(func(o order) string { return o.Product })
	byCreation = indexOfOrders(func(o order) time.Time { return o.Created })
	byCents    = indexOfOrders(func(o order) int { return o.Cents })
)

// newShop returns a model with 0, 3 or 6 indexes. Its command writes orders, and returns how many the shop has.
func newShop(indexes int) *oarlock.Model[*shop, orderSpan, int] {
	empty := new(shop)
	switch indexes {
	case 3:
		empty.Orders = oarlock.Indexed(byCustomer, byStatus, byDue)
	case shopIndexesMax:
		empty.Orders = oarlock.Indexed(byCustomer, byStatus, byDue, byProduct, byCreation, byCents)
	}
	return oarlock.NewModel(empty, func(s *shop, _ oarlock.Entry, span orderSpan) (int, error) {
		s.put(span)
		return s.Orders.Len(), nil
	}).Named("shop")
}

func (s *shop) put(span orderSpan) {
	for position := span.From; position < span.To; position++ {
		id := position * shuffleStep % span.Total
		s.Orders.Put(id, newOrder(id, span.Revision))
	}
}

// writeShopBackup writes a backup with the given number of orders.
func writeShopBackup(ctx context.Context, path string, orders int) error {
	filled := newShop(0).NewWith(func(s *shop) { s.put(orderSpan{To: orders, Total: orders}) })
	return failed(oarlock.BackupMachine(ctx, path, filled, oarlock.MachineBackupOptions{Level: 2}))
}

// shopStatus is the answer of a shop's worker.
type shopStatus struct{ Orders, Updates int64 }

// shopServer is the worker that runs a shop.
type shopServer struct {
	model   *oarlock.Model[*shop, orderSpan, int]
	node    *oarlock.Node
	orders  int // how many the shop has once it is filled
	updates atomic.Int64
}

// serveShop prints a shopStatus when the server has executed its log, and after each request. A request is a line with a
// verb of answer and a number.
func (j job) serveShop() (err error) {
	ctx, s := context.Background(), &shopServer{model: newShop(j.Indexes), orders: j.Records}
	storage := "memory"
	if j.Disk {
		storage = "disk"
	}
	s.node, err = oarlock.Run(ctx, oarlock.Options{
		Cluster: "shop", ID: 1, Dir: j.Path, Machine: s.model.New(), InitialBackup: j.Backup, Settings: map[string]string{"tables.storage": storage},
	}, oarlock.Member{ID: 1, Address: j.Endpoints[0]})
	if err != nil {
		return err
	}
	err = s.node.WaitReady(ctx)
	for input := bufio.NewScanner(os.Stdin); err == nil; {
		if err = s.printStatus(ctx); err != nil || !input.Scan() {
			break
		}
		err = s.answer(ctx, input.Text())
	}
	return errors.Join(err, s.node.Close())
}

func (s *shopServer) printStatus(ctx context.Context) error {
	orders, err := s.model.Propose(ctx, s.node, orderSpan{})
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(shopStatus{int64(orders), s.updates.Load()})
}

func (s *shopServer) answer(ctx context.Context, request string) (err error) {
	var verb string
	var number int
	if _, err := fmt.Sscan(request, &verb, &number); err != nil {
		return err
	}
	switch verb {
	case "write": // all orders, in the given revision
		const perCommand = 1000
		for from := 0; from < s.orders && err == nil; from += perCommand {
			_, err = s.model.Propose(ctx, s.node, orderSpan{from, min(from+perCommand, s.orders), s.orders, number})
		}
	case "update": // that many orders a second, until the process ends
		s.updateSteadily(ctx, number)
	case "snapshot":
		err = s.node.Server().TakeSnapshot(ctx, raft.DefaultGroup)
	case "status":
	default:
		err = fmt.Errorf("unknown request %q", request)
	}
	return err
}

// updateSteadily replaces random orders at even intervals, and catches up after a delay. It ends the process if that fails.
func (s *shopServer) updateSteadily(ctx context.Context, perSecond int) {
	began, next := time.Now(), new(atomic.Int64)
	for range updateClients {
		go func() {
			for {
				time.Sleep(time.Until(began.Add(time.Duration(next.Add(1)) * time.Second / time.Duration(perSecond))))
				position := rand.IntN(s.orders)
				if _, err := s.model.Propose(ctx, s.node, orderSpan{position, position + 1, s.orders, rand.IntN(1 << 20)}); err != nil {
					fmt.Fprintln(os.Stderr, "an update has failed:", err)
					os.Exit(1)
				}
				s.updates.Add(1)
			}
		}()
	}
}
