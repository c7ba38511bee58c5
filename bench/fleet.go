package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/signal"
	"syscall"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
)

// The fleet is an application with many records. Its second release adds the field Place to each record, as
// docs/build/upgrade-application.md teaches. bindings/fleet.py does the same in Python.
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

// growthMax is the number of records that one command adds.
const growthMax = 10_000

var (
	firstFleet = oarlock.NewModel(&fleet[device]{map[string]device{}}, func(s *fleet[device], _ oarlock.Entry, c rename) (bool, error) {
		d := s.Devices[c.Key]
		d.Name = c.Name
		s.Devices[c.Key] = d
		return true, nil
	}).Named("fleet").Strict()
	growFleet  = oarlock.NewCommand(firstFleet, "grow", growWith(newDevice))
	deviceName = oarlock.NewQuery(firstFleet, "name", func(s *fleet[device], key string) (string, error) { return s.Devices[key].Name, nil })
)

func newDevice(n int) device {
	return device{
		Address: netip.AddrFrom4([4]byte{10, byte(n >> 16), byte(n >> 8), byte(n)}),
		Name:    fmt.Sprint("device number ", n), Owner: fmt.Sprint("owner-", n/10, "@example.com"),
		Seen: time.Unix(int64(n), 0).UTC(), Tags: []string{fmt.Sprint("rack-", n%1000), fmt.Sprint("model-", n%50)},
	}
}

// growWith returns a command that adds records towards a total, and returns their number.
func growWith[D any](create func(n int) D) func(*fleet[D], oarlock.Entry, int) (int, error) {
	return func(s *fleet[D], _ oarlock.Entry, total int) (int, error) {
		for n, end := len(s.Devices), min(total, len(s.Devices)+growthMax); n < end; n++ {
			s.Devices[storeKey(n)] = create(n)
		}
		return len(s.Devices), nil
	}
}

type placedFleet = oarlock.Model[*fleet[placedDevice], renameAt, bool]

func secondFleet() (*placedFleet, error) {
	apply := func(writesPlace bool) func(*fleet[placedDevice], oarlock.Entry, renameAt) (bool, error) {
		return func(s *fleet[placedDevice], _ oarlock.Entry, c renameAt) (bool, error) {
			d := s.Devices[c.Key]
			d.Name = c.Name
			if writesPlace {
				d.Place = c.Place
			}
			s.Devices[c.Key] = d
			return true, nil
		}
	}
	model := oarlock.NewModel(&fleet[placedDevice]{map[string]placedDevice{}}, apply(false)).Named("fleet").Strict().Version(2, nil, apply(true))
	oarlock.NewCommand(model, "grow", growWith(func(n int) placedDevice {
		d := newDevice(n)
		return placedDevice{Address: d.Address, Name: d.Name, Owner: d.Owner, Seen: d.Seen, Tags: d.Tags}
	}))
	oarlock.NewQuery(model, "name", func(s *fleet[placedDevice], key string) (string, error) { return s.Devices[key].Name, nil })
	// This file must also compile with the compared release.
	showing, ok := any(model).(interface{ ShowInactiveFields() *placedFleet })
	if !ok {
		return nil, errors.New("this oarlock lacks Model.ShowInactiveFields")
	}
	return showing.ShowInactiveFields(), nil
}

// serveFleet runs one server until SIGTERM.
func (j job) serveFleet() error {
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	machine := firstFleet.New()
	if j.Upgraded {
		model, err := secondFleet()
		if err != nil {
			return err
		}
		machine = model.New()
	}
	n, err := oarlock.Open(j.Path, j.IDs[0], machine)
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
	if j.Upgraded && err == nil {
		s.put, err = renameWithPlace(c)
	}
	return s, err
}

func renameWithPlace(c *client.Client) (func(ctx context.Context, key string, name []byte) error, error) {
	model, err := secondFleet()
	return func(ctx context.Context, key string, name []byte) error {
		_, err := model.Propose(ctx, c, renameAt{Key: key, Name: string(name), Place: "hall"})
		if errors.Is(err, oarlock.ErrRejected) { // Place is not active yet.
			_, err = model.Propose(ctx, c, renameAt{Key: key, Name: string(name)})
		}
		return err
	}, err
}
