package main

import (
	"cmp"
	"fmt"
	"time"
)

const (
	rowsTurn = 100 * time.Millisecond
	rowsTime = time.Second // for each system in each cell

	memdbSystem = "go-memdb"
	// settleRequest makes a worker collect its garbage, so that one operation does not pay for another.
	settleRequest = "settle"
)

var (
	rowsSizes      = []int{10_000, 300_000}
	rowsOperations = []row{
		{name: "get", title: "`Get`"},
		{name: "range", title: fmt.Sprint("a range of ", rangeRows)},
		{name: "find", title: fmt.Sprint("about ", rowsOfAnOwner, " through an index")},
		{name: "loop", title: "a loop over all"},
		{name: "write", title: "a write with an index"},
		{name: "restore", title: "a restore with four indexes"},
	}
)

// rowsWork is the answer of a worker. Its time begins at the previous answer, so it includes all garbage collection.
type rowsWork struct {
	Rows int
	CPU  time.Duration
}

// measureTableRows compares the rows that a table and go-memdb handle in a second of CPU time, without a server.
func measureTableRows(t *trial, _ *checkout) ([][]string, error) {
	operations, err := choose("row", rowsOperations, t.rows)
	if err != nil {
		return nil, err
	}
	sites := append(t.pairedSites(), site{t, t.own, memdbSystem})
	cells := [][]string{{"rows a second"}}
	for _, size := range rowsSizes {
		cells[0] = append(cells[0], "of "+formatCount(float64(min(size, t.records))))
		for _, s := range sites[1:] {
			cells[0] = append(cells[0], "÷ "+s.system)
		}
	}
	for _, kind := range []string{"structs", "messages"} {
		lines := make([][]string, len(operations))
		for i, o := range operations {
			lines[i] = []string{kind + ": " + o.title}
		}
		for _, size := range rowsSizes {
			j := job{Kind: "rows", Records: min(size, t.records), Messages: kind == "messages"}
			if err := appendRowRates(lines, operations, sites, j); err != nil {
				return cells, err
			}
		}
		cells = append(cells, lines...)
	}
	return cells, nil
}

// appendRowRates starts a worker for each site, and extends the line of each operation by a rate and its ratios.
func appendRowRates(lines [][]string, operations []row, sites []site, j job) error {
	var workers processes
	for _, s := range sites {
		j.Memdb = s.system == memdbSystem
		p, err := s.startWorker(s.system, j)
		if err != nil {
			return err
		}
		workers = append(workers, p)
	}
	for i, o := range operations {
		rates, err := sites[0].rowRates(workers, o.name)
		if err != nil {
			return err
		}
		lines[i] = append(lines[i], formatCount(rates[0]))
		for _, other := range rates[1:] {
			lines[i] = append(lines[i], fmt.Sprintf("%.2f", rates[0]/other))
		}
	}
	return inParallel(len(workers), func(i int) error { return workers[i].finish() })
}

// rowRates lets the workers take turns until each has used its time. It divides totals, because a median would leave out the
// few turns that have a garbage collection.
func (t *trial) rowRates(workers processes, operation string) (rates []float64, err error) {
	totals, enough := map[*process]rowsWork{}, cmp.Or(t.time, rowsTime)
	for _, p := range workers {
		if err := p.ask(new(rowsWork), settleRequest, 0); err != nil {
			return nil, err
		}
	}
	for round, isDone := 0, false; !isDone; round++ {
		isDone = true
		for _, p := range inOrder(workers, round) {
			if totals[p].CPU >= enough {
				continue
			}
			var done rowsWork
			if err := p.ask(&done, operation, min(cmp.Or(t.turn, rowsTurn), enough).Seconds()); err != nil {
				return nil, err
			}
			totals[p], isDone = rowsWork{totals[p].Rows + done.Rows, totals[p].CPU + done.CPU}, false
		}
	}
	for _, p := range workers {
		rates = append(rates, float64(totals[p].Rows)/totals[p].CPU.Seconds())
	}
	return rates, nil
}
