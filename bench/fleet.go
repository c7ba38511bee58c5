package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
)

// The fleet is an application with many records. Its second release adds the field Place to each record, as
// docs/build/releases.md teaches. bindings/fleet.py does the same in Python.
type (
	fleet[D any] struct{ Devices map[string]D }

	device struct {
		Address     netip.Addr
		Name, Owner string
		Seen        time.Time
		Tags        []string
	}
	rename struct{ Key, Name string }

	placedDevice struct {
		Address     netip.Addr
		Name, Owner string
		Seen        time.Time
		Tags        []string
		Place       string
	}
	renameAt struct{ Key, Name, Place string }
)

// devices is a state that has its records in a map or in a table.
type devices[D any] interface {
	get(key string) D
	put(key string, d D)
	size() int
}

func (s *fleet[D]) get(key string) D    { return s.Devices[key] }
func (s *fleet[D]) put(key string, d D) { s.Devices[key] = d }
func (s *fleet[D]) size() int           { return len(s.Devices) }

var (
	goMap    = system{name: "map", title: "Go map", start: fleetServers("map")}
	goTable  = system{name: "table", title: "Go table", start: fleetServers("table")}
	goDisk   = system{name: "disk", title: "Go table on disk", start: fleetServers("disk")}
	goFleets = []system{goMap, goTable, goDisk}
)

// growthMax is the number of records that one command adds.
const growthMax = 10_000

// Callers also use these for a table, which has the same commands and queries.
var firstFleet, growFleet, deviceName = firstRelease(&fleet[device]{map[string]device{}})

func firstRelease[S devices[device]](empty S) (*oarlock.Model[S, rename, bool], *oarlock.Command[S, int, int], *oarlock.Query[string, string]) {
	model := oarlock.NewModel(empty, func(s S, _ oarlock.Entry, c rename) (bool, error) {
		d := s.get(c.Key)
		d.Name = c.Name
		s.put(c.Key, d)
		return true, nil
	}).Named("fleet").Strict()
	grow := oarlock.NewCommand(model, "grow", growWith[S](newDevice))
	name := oarlock.NewQuery(model, "name", func(s S, key string) (string, error) { return s.get(key).Name, nil })
	return model, grow, name
}

func newDevice(n int) device {
	return device{
		Address: netip.AddrFrom4([4]byte{10, byte(n >> 16), byte(n >> 8), byte(n)}),
		Name:    fmt.Sprint("device number ", n), Owner: fmt.Sprint("owner-", n/10, "@example.com"),
		Seen: time.Unix(int64(n), 0).UTC(), Tags: []string{fmt.Sprint("rack-", n%1000), fmt.Sprint("model-", n%50)},
	}
}

// growWith returns a command that adds records towards a total, and returns their number.
func growWith[S devices[D], D any](create func(n int) D) func(S, oarlock.Entry, int) (int, error) {
	return func(s S, _ oarlock.Entry, total int) (int, error) {
		for n, end := s.size(), min(total, s.size()+growthMax); n < end; n++ {
			s.put(storeKey(n), create(n))
		}
		return s.size(), nil
	}
}

var secondFleet = secondRelease(&fleet[placedDevice]{map[string]placedDevice{}})

func secondRelease[S devices[placedDevice]](empty S) *oarlock.Model[S, renameAt, bool] {
	apply := func(writesPlace bool) func(S, oarlock.Entry, renameAt) (bool, error) {
		return func(s S, _ oarlock.Entry, c renameAt) (bool, error) {
			d := s.get(c.Key)
			d.Name = c.Name
			if writesPlace {
				d.Place = c.Place
			}
			s.put(c.Key, d)
			return true, nil
		}
	}
	model := oarlock.NewModel(empty, apply(false)).Named("fleet").Strict().Version(2, nil, apply(true))
	oarlock.NewCommand(model, "grow", growWith[S](func(n int) placedDevice {
		d := newDevice(n)
		return placedDevice{Address: d.Address, Name: d.Name, Owner: d.Owner, Seen: d.Seen, Tags: d.Tags}
	}))
	oarlock.NewQuery(model, "name", func(s S, key string) (string, error) { return s.get(key).Name, nil })
	return model.ShowInactiveFields()
}

func (j job) newFleet() oarlock.StateMachine {
	switch {
	case j.Table:
		return newTableFleet(j.Upgraded)
	case j.Upgraded:
		return secondFleet.New()
	}
	return firstFleet.New()
}

// serveFleet runs one server until SIGTERM.
func (j job) serveFleet() error {
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	n, err := oarlock.Open(j.Path, j.IDs[0], j.newFleet())
	if err != nil {
		return err
	}
	select {
	case <-running.Done():
	case <-n.Done():
	}
	return ownNodes{n}.close()
}

// connectFleet adds the records that are missing. The value of a key is the name of a device.
func (j job) connectFleet() (store, error) {
	c, err := loadClient(j.Path)
	if err != nil {
		return store{}, err
	}
	for count := 0; count < j.Records && err == nil; {
		count, err = growFleet.Propose(context.Background(), c, j.Records)
	}
	s := store{close: c.Close}
	s.get = func(ctx context.Context, key string) ([]byte, error) {
		name, err := deviceName.Ask(ctx, c, key)
		return []byte(name), err
	}
	s.put = func(ctx context.Context, key string, name []byte) error {
		return failed(firstFleet.Propose(ctx, c, rename{key, string(name)}))
	}
	if j.Upgraded {
		s.put = renameWithPlace(c)
	}
	return s, err
}

func renameWithPlace(c *client.Client) func(ctx context.Context, key string, name []byte) error {
	return func(ctx context.Context, key string, name []byte) error {
		_, err := secondFleet.Propose(ctx, c, renameAt{Key: key, Name: string(name), Place: "hall"})
		if errors.Is(err, oarlock.ErrRejected) { // Place is not active yet.
			_, err = secondFleet.Propose(ctx, c, renameAt{Key: key, Name: string(name)})
		}
		return err
	}
}

// fleetServers fills three servers, and starts a worker that renames random devices.
func fleetServers(form string) starter {
	return func(s site, c *cluster, l load) error {
		return s.deploy(s.steadyJobOf(form), setup{}, func(d *deployment) (err error) {
			if err := errors.Join(d.caller.finish(), failed(d.awaitReady()), d.step(d.takeSnapshots)); err != nil {
				return err
			}
			s.running = slices.DeleteFunc(s.running, func(p *process) bool { return p == d.caller })
			c.servers = d.servers
			c.worker, err = s.startWorker(s.system, job{Kind: "fleet-writes", Path: d.job.Path, Records: d.job.Records, load: l})
			return err
		})
	}
}

func (j job) renameDevices() (target, error) {
	s, err := j.connectFleet()
	call := func(int, []byte) error {
		return s.put(context.Background(), storeKey(rand.IntN(j.Records)), fmt.Append(nil, "device number ", rand.IntN(j.Records)))
	}
	return target{call: call, close: s.close}, err
}
