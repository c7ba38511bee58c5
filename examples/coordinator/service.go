package main

import (
	"cmp"
	"errors"
	"time"

	"github.com/oarlock/oarlock"
)

type (
	state struct {
		oarlock.Topics
		Locks  oarlock.Table[string, lock]
		Leases oarlock.Timers                // the expiry timer of each lock, by lock name
		Values oarlock.Table[string, change] // the latest change of each key
		Outbox oarlock.Table[uint64, change] // the changes that the leader has yet to deliver, by number
	}
	lock struct {
		Name, Owner string
		Token       uint64 // the fencing token; higher than that of every earlier holder
	}
	lease struct {
		Name, Owner string
		Seconds     uint32
	}
	change struct {
		Key, Value string
		Lock       lock   // if set, the change is made only while this lock is held
		Number     uint64 // the index of its entry, which rises even after a rollback or a restore
	}
	cursor struct {
		Key   string
		After uint64
	}
)

var (
	errHeld = errors.New("the lock has another owner")
	errLost = errors.New("the lock is no longer held")

	service   = oarlock.ModelOf(&state{}).Named("coordinator").Errors(errHeld, errLost).OnTimer("Leases", (*state).unlock)
	acquire   = oarlock.NewCommand(service, "acquire", (*state).acquire)
	release   = oarlock.NewCommand(service, "release", (*state).release)
	put       = oarlock.NewCommand(service, "put", (*state).put)
	delivered = oarlock.NewCommand(service, "delivered", (*state).delivered)
	watch     = oarlock.NewQuery(service, "watch", (*state).watch)
)

// acquire takes a lock, or renews its owner's lease.
func (s *state) acquire(e oarlock.Entry, l lease) (lock, error) {
	current, held := s.Locks.Get(l.Name)
	if !held {
		current = lock{l.Name, l.Owner, e.Index}
		s.Locks.Put(l.Name, current)
	} else if current.Owner != l.Owner {
		return lock{}, errHeld
	}
	s.Leases.Set(e, l.Name, time.Duration(cmp.Or(l.Seconds, 10))*time.Second)
	return current, nil
}

func (s *state) release(e oarlock.Entry, l lock) (struct{}, error) {
	if current, _ := s.Locks.Get(l.Name); current != l {
		return struct{}{}, errLost
	}
	s.unlock(e, l.Name)
	return struct{}{}, nil
}

func (s *state) unlock(_ oarlock.Entry, name string) {
	s.Locks.Delete(name)
	s.Leases.Stop(name)
	s.Changed("lock/" + name)
}

func (s *state) put(e oarlock.Entry, c change) (change, error) {
	if current, _ := s.Locks.Get(c.Lock.Name); c.Lock != (lock{}) && current != c.Lock {
		return change{}, errLost
	}
	c.Number = e.Index
	s.Values.Put(c.Key, c)
	s.Outbox.Put(c.Number, c)
	s.Changed("key/" + c.Key)
	s.Changed("outbox")
	return c, nil
}

// delivered removes a change from the outbox, and returns how many remain.
func (s *state) delivered(_ oarlock.Entry, number uint64) (int, error) {
	s.Outbox.Delete(number)
	return s.Outbox.Len(), nil
}

// watch waits until a key's latest change is not c.After, and returns it. A rollback can bring back a lower number.
func (s *state) watch(c cursor) (change, error) {
	if latest, _ := s.Values.Get(c.Key); latest.Number != c.After {
		return latest, nil
	}
	return change{}, oarlock.NotYet("key/" + c.Key)
}
