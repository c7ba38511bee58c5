package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/bench/orders"
)

// ordersSizes are the sizes of the table. -records lowers them.
var ordersSizes = []int{10_000, 1_000_000}

var ordersTable = table{
	name: "orders", unit: "calls a second", showsCPU: true, showsMemory: true, readme: writeOrders,
	pace: pace{lead: 60 * time.Millisecond, turn: 300 * time.Millisecond, time: 4 * time.Second, roundsMin: 10},
	rows: ordersRows(),
	systems: []system{
		{name: "oarlock", title: "oarlock", start: withOrders(embedded("orders", processEach))},
		{name: "hashicorp", title: "hashicorp/raft and go-memdb", start: withOrders(library("hashicorp-orders", processEach))},
	},
	ratios: []ratio{{title: "÷ the rival", of: "oarlock", to: []string{"hashicorp"}}},
}

func ordersRows() (rows []row) {
	for _, size := range ordersSizes {
		for _, call := range orders.Calls {
			rows = append(rows, row{
				name: fmt.Sprint(call.Name, size), title: ofSize(size, call.Title), call: call.Name, load: load{Clients: 256, Rows: size},
			})
		}
	}
	return rows
}

func ofSize(rows int, title string) string { return formatCount(float64(rows)) + " rows: " + title }

func withOrders(start starter) starter {
	return func(s site, c *cluster, l load) error {
		l.Rows = max(min(l.Rows, s.records)/orders.ListRows, 1) * orders.ListRows
		return start(s, c, l)
	}
}

func (j job) openOrders() (t target, err error) {
	all, t, err := j.startNodes(orders.NewMachine)
	if err != nil || j.Clients == 0 {
		return t, err
	}
	remote, err := loadClient(j.Path)
	if err = cmp.Or(err, t.prepare()); err != nil {
		return t, err
	}
	t.close = func() error { return errors.Join(remote.Close(), all.close()) }
	caller, err := orders.CallOarlock(context.Background(), all[0], remote, j.Rows)
	t.callOrders(j.Clients, caller)
	return t, err
}

func (j job) openHashicorpOrders() (target, error) {
	member, err := orders.StartHashicorp(j.Path, j.Endpoints, uint64(j.IDs[0]))
	if err != nil {
		return target{}, err
	}
	t := target{prepare: member.AwaitLeader, retries: member.Retries, close: member.Close}
	if j.Clients == 0 {
		return t, nil
	}
	caller, err := member.Call(context.Background(), j.Rows)
	t.callOrders(j.Clients, caller)
	return t, err
}

func (t *target) callOrders(clients int, caller *orders.Caller) {
	var chosen orders.Call
	t.choose = func(name string) {
		chosen = orders.Calls[slices.IndexFunc(orders.Calls, func(c orders.Call) bool { return c.Name == name })]
	}
	t.readWithDeadline(clients, func(ctx context.Context, _ int) error { return chosen.Make(ctx, caller) })
}

// writeOrders writes the README's table, which has a column for each size.
func writeOrders(root string, t table, results []result) error {
	cells := [][]string{{"oarlock ÷ hashicorp/raft with go-memdb"}}
	for _, size := range ordersSizes {
		cells[0] = append(cells[0], formatCount(float64(size))+" rows")
	}
	add := func(label, title string, figure func(result) float64) {
		line := []string{label}
		for _, size := range ordersSizes {
			r := results[slices.IndexFunc(results, func(r result) bool { return r.title == ofSize(size, title) })]
			line = append(line, fmt.Sprintf("%.2f", figure(r)))
		}
		cells = append(cells, line)
	}
	for _, call := range orders.Calls {
		if !strings.HasPrefix(call.Name, "remote-") {
			add("the rate of "+call.Title, call.Title, func(r result) float64 { return r.compare(t.ratios[0]).median })
		}
	}
	add(memoryTitle, orders.Calls[len(orders.Calls)-1].Title, func(r result) float64 { return r.compareMemory(t.ratios[0]) })
	return rewriteSection(filepath.Join(root, "README.md"), t.name, markdownTable(cells))
}
