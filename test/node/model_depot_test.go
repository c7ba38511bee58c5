package oarlock_test

import (
	"encoding/json"
	"errors"
	"net"
	"sync"

	"github.com/oarlock/oarlock"
)

// This file is the application that wrote testdata/model-0.2.0. It must compile against that release too.

type (
	depot struct {
		Stock  map[string]int8
		Weight float32
		Served uint16
		Hosts  []net.IP
		Notes  []string
		Bins   map[depotBin][]byte
	}
	depotBin   struct{ Row, Shelf uint8 }
	depotOrder struct {
		Item   string
		Count  int8
		Weight float32
		Serve  uint16
		Host   net.IP
		Note   *string
		Bin    *depotBin
		List   bool
	}
	depotReceipt struct {
		Count int8
		Stock map[string]int8
		Bins  map[depotBin]int
	}
)

func depotModel() *oarlock.Model[*depot, depotOrder, depotReceipt] {
	m := oarlock.NewModel(&depot{Stock: map[string]int8{"nail": 5}, Bins: map[depotBin][]byte{}}, (*depot).apply)
	m.Query = func(d *depot, _ []byte) ([]byte, error) { return d.describe() }
	return m
}

func (d *depot) apply(_ oarlock.Entry, o depotOrder) (r depotReceipt, err error) {
	d.Served += o.Serve // A refusal does not undo these changes.
	d.Weight += o.Weight
	if o.Note != nil {
		d.Notes = append(d.Notes, *o.Note)
	}
	if int(d.Stock[o.Item])+int(o.Count) < 0 {
		return depotReceipt{Count: 1}, errors.New("out of stock")
	}
	if o.Item == "secret" {
		return r, errors.New("")
	}
	d.Stock[o.Item] += o.Count
	if o.Host != nil {
		d.Hosts = append(d.Hosts, o.Host)
	}
	if o.Bin != nil {
		d.Bins[*o.Bin] = append(d.Bins[*o.Bin], o.Item...)
	}
	r.Count = d.Stock[o.Item]
	if o.List {
		r.Stock, r.Bins = d.Stock, map[depotBin]int{}
		for bin, content := range d.Bins {
			r.Bins[bin] = len(content)
		}
	}
	return r, nil
}

// describe returns the state as JSON, which sorts maps and tells nil from empty.
func (d *depot) describe() ([]byte, error) {
	bins := map[int]string{}
	for bin, content := range d.Bins {
		bins[int(bin.Row)*1000+int(bin.Shelf)] = string(content)
	}
	return json.Marshal([]any{d.Stock, d.Weight, d.Served, d.Hosts, d.Notes, bins})
}

// A depotStep is an executed entry, with its result and the state after it.
type depotStep struct {
	Index           uint64
	Command, Result []byte
	State           json.RawMessage
}

// depotJournal collects the steps of one state machine.
type depotJournal struct {
	mu    sync.Mutex
	steps []depotStep
}

func (j *depotJournal) apply(machine oarlock.StateMachine, e oarlock.Entry) []byte {
	result := machine.Apply(e)
	state, err := machine.Query(nil)
	if err != nil {
		panic(err)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.steps = append(j.steps, depotStep{e.Index, append([]byte{}, e.Command...), result, state})
	return result
}

func (j *depotJournal) read() []depotStep {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.steps
}
