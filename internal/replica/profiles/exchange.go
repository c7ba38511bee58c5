// Package profiles spreads the names, tags and marks of members among the servers, and stores them
// (design/members.md#profiles).
//
// Profiles are not in the log, so they work before a group is finalized and without a quorum. Every server passes the
// entries that it knows to the servers from which it receives messages, until they confirm them. Of two entries for one
// store, the one with the higher revision wins. Only that store's server raises the revision.
package profiles

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// recordName names the local record that holds the table's entries. Profiles belong to servers and not to groups, so the
// record is stored under the default group, even if the server does not have that group.
const recordName = "profiles"

// Host is the interface through which an Exchange uses its server. Its methods are called from any goroutine, and must not block.
type Host interface {
	// Now returns the time of a monotonic clock.
	Now() time.Duration
	// Reply sends notices to the sender of a message. They may be lost.
	Reply(to *raft.Message, notices []Notice)
	// Go runs f on another goroutine, where it may wait for the disk.
	Go(f func())
	// Report notifies the operator of a non-fatal error.
	Report(err error)
	// Changed is called after a profile has arrived.
	Changed()
}

// Exchange holds the profiles that one server knows. After Start, it is safe for concurrent use.
type Exchange struct {
	host    Host
	records persistentlog.Records // where the profiles are stored; nil if they are kept only in memory
	table   table
	unsaved atomic.Int64 // the changes since the running write began; 0 if no write is running
}

// Start loads the stored profiles, and announces this server's own. records may be nil. An unreadable record is only
// reported, because the other servers send their entries again.
func (e *Exchange) Start(host Host, records persistentlog.Records, self persistentlog.Identity, own wire.Profile) {
	e.host, e.records = host, records
	var stored []entry
	if records != nil {
		value, err := records.ReadRecord(raft.DefaultGroup, recordName)
		if err == nil {
			err = wire.DecodeClientValue(value, &stored)
		}
		if err != nil && !errors.Is(err, persistentlog.ErrNoRecord) {
			host.Report(fmt.Errorf("the names and tags of the other members are unknown until a server reports them: %w", err))
			stored = nil
		}
	}
	if e.table.start(storeKey{self.Server, self.Store}, own, stored) {
		e.save()
	}
}

// SetMembers records the other members of all groups. The Exchange keeps the slice.
func (e *Exchange) SetMembers(members []raft.Member) { e.table.setMembers(members) }

// Any reports whether any server is known to have announced a profile.
func (e *Exchange) Any() bool { return e.table.used.Load() }

// Collect adds copies of the members' profiles to a map.
func (e *Exchange) Collect(m raft.Membership, into map[raft.ServerID]wire.Profile) {
	e.table.collect(m, into)
}

// Mark returns the last mark that is known of a member. known is false if the member may have a mark that has not arrived.
// Members without a mark become known only in a cluster with a witness, and only if their release has marks.
func (e *Exchange) Mark(m raft.Member) (mark wire.Mark, known bool) {
	return e.table.mark(storeKey{m.ID, m.Store})
}

// Offer replies to m with the profiles that m's sender has not confirmed yet. It is called for incoming messages, so the
// exchange needs no timer.
func (e *Exchange) Offer(m *raft.Message) {
	if e.Any() {
		e.host.Reply(m, e.table.offers(e.host.Now(), storeKey{m.From, m.FromStore}, m.FromRun))
	}
}

// Receive handles the encoded Notice that a message has carried. It returns an error if the Notice is malformed.
func (e *Exchange) Receive(m *raft.Message, body []byte) error {
	var notice Notice
	if err := wire.DecodeClientValue(body, &notice); err != nil {
		return err
	}
	if err := notice.Entry.Profile.Validate(); err != nil {
		return err
	}
	replies, changed := e.table.receive(storeKey{m.From, m.FromStore}, m.FromRun, notice)
	if changed {
		e.save()
		e.host.Changed()
	}
	e.host.Reply(m, replies)
	return nil
}

// save writes the record in the background. Changes that arrive during a write share the next one.
func (e *Exchange) save() {
	if e.records == nil || e.unsaved.Add(1) > 1 {
		return
	}
	e.host.Go(func() {
		for changes := e.unsaved.Load(); changes > 0; changes = e.unsaved.Add(-changes) {
			// Only report a failure: the entries in memory stay valid, and the next change writes all of them again.
			if err := e.write(); err != nil {
				e.host.Report(fmt.Errorf("cannot store the names and tags of the members; check the disk that holds the snapshots: %w", err))
			}
		}
	})
}

func (e *Exchange) write() (err error) {
	defer panics.Recover(func() string { return "write a record" }, &err)
	value, err := wire.EncodeClientValue(e.table.all())
	if err != nil {
		return err
	}
	return e.records.WriteRecord(raft.DefaultGroup, recordName, value)
}
