package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

const (
	// promiseRecord is the name of the local record that holds storedPromise.length.
	promiseRecord = "promise"
	// promiseMax limits how long a mistaken election timeout can block elections after it has been corrected.
	promiseMax = time.Minute
	// promiseRetryDelay is how long to wait before retrying a failed write of the record.
	promiseRetryDelay = 10 * time.Second
)

// storedPromise makes a voter's promise to its leader survive a restart with other settings (design/server.md#leases). The
// record is never shorter than a promise that may still be running.
type storedPromise struct {
	basePart
	length  time.Duration // what the record says; zero without one
	wanted  time.Duration // what the settings promise
	writeAt time.Duration // when to make the two equal, or raft.Never
}

func (p *storedPromise) load(*raft.State) error {
	r := p.r
	switch err := r.readRecord(promiseRecord, &p.length); {
	case errors.Is(err, persistentlog.ErrDamaged), errors.Is(err, wire.ErrMalformed):
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the server assumes that the settings of leases have not changed: %w", err)})
	case err != nil:
		return fmt.Errorf("server: group %d: %w", r.group.ID, err)
	}
	if r.group.ClockDriftPPM != 0 && r.shared.records() != nil {
		p.wanted = min(r.group.ElectionTimeoutMin, promiseMax)
	}
	r.node.ResumePromise(p.length)
	r.node.LimitPromises(p.length)
	switch {
	case p.wanted == p.length:
		p.writeAt = raft.Never
	case p.wanted < p.length:
		p.writeAt = r.now + p.length // Until then, another restart must still find the old length.
	default:
		p.writeAt = r.now
	}
	return nil
}

func (p *storedPromise) deadline() time.Duration {
	if p.r.term == 0 {
		return raft.Never // A replica that has never known a leader may not even be part of the store.
	}
	return p.writeAt
}

func (p *storedPromise) turn(now time.Duration) {
	if now < p.deadline() {
		return
	}
	r := p.r
	p.writeAt = raft.Never
	r.addRecordJob(LaneFill, promiseRecord, p.wanted, func(now time.Duration, err error) {
		if err == nil {
			p.length = p.wanted
			r.node.LimitPromises(p.length)
		} else {
			p.writeAt = now + promiseRetryDelay
			err = fmt.Errorf("cannot store the settings of leases of group %d; check the disk that holds the snapshots: %w", r.group.ID, err)
		}
		if r.setProblem(fmt.Sprintf("group %d promise", r.group.ID), err) {
			r.emitEvent(Event{Kind: EventProblem, Err: err})
		}
	})
}
