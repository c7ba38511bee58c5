package memlog

import (
	"errors"
	"fmt"
	"sync"

	"github.com/oarlock/oarlock/persistentlog"
)

// Disk holds a log's data across closes, simulated crashes and reopens. It implements logtest.Store and is safe for
// concurrent use.
type Disk struct {
	identity persistentlog.Identity

	mu   sync.Mutex
	log  *Log // the open log, or the one that was open last
	seed uint64
}

// NewDisk returns an empty disk with the given ids.
func NewDisk(identity persistentlog.Identity) *Disk { return &Disk{identity: identity} }

// Identity returns the ids of the disk.
func (d *Disk) Identity() persistentlog.Identity { return d.identity }

// Open returns the log with its durable data. The error matches persistentlog.ErrInUse while a log is open.
func (d *Disk) Open() (persistentlog.PersistentLog, error) { return d.OpenLog() }

// OpenLog is like Open, but returns the concrete type, which can simulate failures.
func (d *Disk) OpenLog() (*Log, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.log == nil {
		d.log = New(d.identity)
		return d.log, nil
	}
	log, err := d.log.Reopen()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", persistentlog.ErrInUse, err)
	}
	d.log = log
	return log, nil
}

// Crash simulates a power failure. Some unsynced changes may survive. Do not use the previously opened log afterwards.
func (d *Disk) Crash() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.seed++
	return d.crash(d.seed)
}

// CrashInSave simulates a power failure while saving updates. seed determines how many of the updates survive.
func (d *Disk) CrashInSave(updates []persistentlog.Update, seed uint64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.log == nil {
		return errNoLog
	}
	d.log.HoldSyncs()
	if err := d.log.Save(updates); err != nil {
		return err
	}
	return d.crash(seed)
}

// FailNextSave makes the next Save of the open log fail.
func (d *Disk) FailNextSave() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.log == nil {
		return errNoLog
	}
	d.log.Fail(CallSave, 1, errWrite)
	return nil
}

var (
	errNoLog = errors.New("memlog: no log was opened on this disk")
	errWrite = errors.New("memlog: simulated disk failure")
)

func (d *Disk) crash(seed uint64) error {
	if d.log == nil {
		return nil
	}
	kept := d.log.CrashCopy(seed)
	kept.closed = true // Mark the log as closed, so that it can be opened again.
	d.log = kept
	return nil
}
