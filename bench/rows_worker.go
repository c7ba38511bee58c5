package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/test/messages/pb"
)

const (
	rangeRows     = 100
	rowsOfAnOwner = 10
	// rowsBatch is the number of random operations between two looks at the clock. Reads share one query or transaction.
	rowsBatch = 100
)

// A host has the fields of a pb.Device.
type (
	host struct {
		Name, Owner string
		Seen        int64
		Address     []byte
		Tags        []string
		Status      *hostStatus
		Labels      map[string]string
	}
	hostStatus struct {
		Text string
		Done *bool
	}
)

// A rowForm converts between a host and a row. Both functions make only shallow copies.
type rowForm[V any] struct {
	rowOf  func(host) V
	hostOf func(V) host // without its status
	// withOwner returns a copy, because go-memdb forbids changing a stored object.
	withOwner func(V, string) V
}

var (
	structForm = rowForm[host]{
		rowOf:  func(h host) host { return h },
		hostOf: func(h host) host { return h },
		withOwner: func(h host, owner string) host {
			h.Owner = owner
			return h
		},
	}
	messageForm = rowForm[*pb.Device]{
		rowOf: func(h host) *pb.Device {
			status := &pb.Line{Text: h.Status.Text}
			return &pb.Device{Name: h.Name, Owner: h.Owner, Seen: h.Seen, Address: h.Address, Tags: h.Tags, Status: status, Labels: h.Labels}
		},
		hostOf: func(d *pb.Device) host {
			return host{Name: d.Name, Owner: d.Owner, Seen: d.Seen, Address: d.Address, Tags: d.Tags, Labels: d.Labels}
		},
		withOwner: func(d *pb.Device, owner string) *pb.Device {
			return &pb.Device{Name: d.Name, Owner: owner, Seen: d.Seen, Address: d.Address, Tags: d.Tags, Status: d.Status, Labels: d.Labels}
		},
	}
)

// hostIndexes returns the keys of the four indexes. Only the restore has more than the first.
var hostIndexes = []func(host) string{
	func(h host) string { return h.Owner },
	func(h host) string { return h.Tags[0] },
	func(h host) string { return h.Labels["zone"] },
	func(h host) string { return string(h.Address) },
}

func newHost(i int) host {
	return host{
		Name: fmt.Sprintf("device-%08d", i), Owner: fmt.Sprint("owner-", i/rowsOfAnOwner, "@example.com"), Seen: 1_700_000_000 + int64(i),
		Address: []byte{10, byte(i >> 16), byte(i >> 8), byte(i)}, Tags: []string{fmt.Sprint("rack-", i%1000), fmt.Sprint("model-", i%50)},
		Status: &hostStatus{Text: "ready"}, Labels: map[string]string{"zone": fmt.Sprint("zone-", i%16), "tier": "gold"},
	}
}

// A hostReader reads one moment of a hostStore. It passes the field Seen of each row to visit.
type hostReader interface {
	get(name string, visit func(seen int64)) error
	scan(from string, limit int, visit func(seen int64)) error
	find(owner string, visit func(seen int64)) error
}

// A hostStore is a table or a database of go-memdb.
type hostStore interface {
	read(func(hostReader) error) error
	// move is one transaction, which reads a row and gives it another owner.
	move(name, owner string) error
	// restore fills a second store with all rows, and returns their number.
	restore() (int, error)
}

func newHostStore[V any](j job, form rowForm[V]) (hostStore, error) {
	if j.Memdb {
		return newMemdbHosts(form, j.Records)
	}
	return newTableHosts(form, j.Records)
}

// A rowsWorker runs the operations of rowsOperations.
type rowsWorker struct {
	store         hostStore
	names, owners []string // of each row, as it was at first
	random        *rand.Rand
	rows          int // those that the current turn has handled
}

// serveRows answers each line "OPERATION SECONDS" with a rowsWork.
func (j job) serveRows() (err error) {
	w := &rowsWorker{random: rand.New(rand.NewPCG(1, 2))}
	for i := range j.Records {
		h := newHost(i)
		w.names, w.owners = append(w.names, h.Name), append(w.owners, h.Owner)
	}
	if j.Messages {
		w.store, err = newHostStore(j, messageForm)
	} else {
		w.store, err = newHostStore(j, structForm)
	}
	if err != nil {
		return err
	}
	input, reported := bufio.NewScanner(os.Stdin), time.Duration(0)
	for input.Scan() {
		var usage syscall.Rusage
		if err := errors.Join(w.takeTurn(input.Text()), syscall.Getrusage(syscall.RUSAGE_SELF, &usage)); err != nil {
			return err
		}
		used := time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
		if err := json.NewEncoder(os.Stdout).Encode(rowsWork{w.rows, used - reported}); err != nil {
			return err
		}
		reported = used
	}
	return input.Err()
}

func (w *rowsWorker) takeTurn(request string) error {
	var operation string
	var length float64
	if _, err := fmt.Sscan(request, &operation, &length); err != nil {
		return err
	}
	if operation == settleRequest {
		runtime.GC()
		return nil
	}
	w.rows = 0
	for began := time.Now(); time.Since(began) < seconds(length); {
		if err := w.run(operation); err != nil {
			return err
		}
	}
	if w.rows == 0 {
		return fmt.Errorf("the operation %s has found no rows", operation)
	}
	return nil
}

func (w *rowsWorker) run(operation string) (err error) {
	count := func(seen int64) {
		if seen > 0 { // An empty row must not count.
			w.rows++
		}
	}
	anyOf := func(all []string) string { return all[w.random.IntN(len(all))] }
	switch operation {
	case "get":
		return w.readBatch(func(r hostReader) error { return r.get(anyOf(w.names), count) })
	case "range":
		return w.readBatch(func(r hostReader) error { return r.scan(anyOf(w.names), rangeRows, count) })
	case "find":
		return w.readBatch(func(r hostReader) error { return r.find(anyOf(w.owners), count) })
	case "loop":
		return w.store.read(func(r hostReader) error { return r.scan("", len(w.names), count) })
	case "write":
		w.rows += rowsBatch
		return repeatBatch(func() error { return w.store.move(anyOf(w.names), anyOf(w.owners)) })
	}
	restored, err := w.store.restore()
	w.rows += restored
	return err
}

func (w *rowsWorker) readBatch(read func(hostReader) error) error {
	return w.store.read(func(r hostReader) error { return repeatBatch(func() error { return read(r) }) })
}

func repeatBatch(operation func() error) error {
	for range rowsBatch {
		if err := operation(); err != nil {
			return err
		}
	}
	return nil
}
