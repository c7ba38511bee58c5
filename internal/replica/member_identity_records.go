package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// identityRetryDelay is how long to wait before retrying a failed update of the application name record or the restore record.
const identityRetryDelay = 10 * time.Second

// loadIdentity reads a group's application name record and restore record, and fails if the state machine belongs to
// another application. A damaged record does not keep the store from opening: the name counts as not recorded, and is
// learned from the other members again.
func (s *Shared) loadIdentity(g *GroupOptions, now time.Duration) (state identityCheck, err error) {
	state = identityCheck{program: appname.Of(g.StateMachine), configured: s.configuredPeers()}
	record, err := appname.Read(s.options.Snapshots, g.ID)
	if errors.Is(err, persistentlog.ErrDamaged) {
		s.Problems.SetForGroup(g.ID, recordProblem(g.ID), fmt.Errorf("%w; the server records the application's name again when the other members report it", err))
	} else if err != nil {
		return state, err
	}
	if s.options.Witness {
		state.program = appname.OfWitness(record)
	}
	if err := state.program.Check(record); err != nil {
		return state, err
	}
	state.setRecord(record)
	if records, ok := s.options.Snapshots.(persistentlog.Records); ok {
		switch _, err := records.ReadRecord(g.ID, restore.RecordName); {
		case err == nil, errors.Is(err, persistentlog.ErrDamaged): // Only the record's existence matters.
			state.restoredAlone = true
		case !errors.Is(err, persistentlog.ErrNoRecord):
			return state, err
		}
	}
	if state.restoredAlone && len(state.configured) > 0 {
		state.holdUntil = now + g.ElectionTimeoutMax
	}
	return state, nil
}

func recordProblem(group raft.GroupID) string { return fmt.Sprintf("group %d record", group) }

func (c *identityCheck) setRecord(record *appname.Record) {
	c.record, c.claim = record, c.program.Claim(record)
	c.encoded = c.claim.Encode()
}

// followApplication makes a witness record the leader's application, so that no other program starts on its store.
func (c *identityCheck) followApplication(record appname.Record) {
	c.program, c.following = appname.OfWitness(&record), true
}

// recordForWitness returns what a witness should record, or nil if this replica does not know.
func (c *identityCheck) recordForWitness() *appname.Record {
	if c.record == nil || c.program.Witness {
		return nil
	}
	return &appname.Record{Name: c.record.Name, Version: c.program.Version}
}

// turn updates the stored application name if it is out of date. It also deletes the restore record once a second member
// has joined.
func (c *identityCheck) turn(now time.Duration) {
	c.hadLeader = c.hadLeader || c.r.leader != 0
	if now >= c.retryAt {
		c.retryAt = 0
	}
	if c.writing || c.retryAt != 0 {
		return
	}
	name, ok := c.nameToRecord(now)
	wanted := appname.Record{Name: name, Version: c.program.Version}
	isStored := c.record != nil && *c.record == wanted
	switch {
	case ok && !isStored:
		record := wanted
		c.startRecordUpdate(&record)
	case c.restoredAlone && c.hasSecondMember():
		c.startRecordUpdate(nil)
	}
}

// startRecordUpdate writes the application's record. If record is nil, it deletes the record of a restore instead.
func (c *identityCheck) startRecordUpdate(record *appname.Record) {
	r := c.r
	store, records, group := r.shared.options.Snapshots, r.shared.records(), r.group.ID
	c.writing = true
	r.addJob(&funcJob{
		what: "update a record", lane: LaneSnapshot, smallWrite: true,
		run: func() error {
			if record == nil {
				return records.DeleteRecord(group, restore.RecordName)
			}
			return appname.Write(store, group, *record)
		},
		then: func(now time.Duration, j *funcJob) { c.finishRecordUpdate(now, record, j.failure) },
	})
}

// nameToRecord returns the application name to store, if any. The leader records a new name first, because only it
// knows all members and receives messages from them. Followers copy the name from the leader.
func (c *identityCheck) nameToRecord(now time.Duration) (name string, ok bool) {
	switch {
	case c.program.Witness:
		return c.program.Name, c.following
	case c.record != nil && c.record.Name == c.program.Name:
		return c.program.Name, true
	case c.r.role == raft.RoleLeader && c.allMembersReportOwnName(now):
		return c.program.Name, true
	}
	// Copy the name that the leader has recorded. A new store copies even a former name of the application, so that it
	// rejects other applications while a rename is in progress.
	leaderName, leaderHasName := c.program.RecordedBy(c.leaderClaim)
	mayCopy := c.record == nil || leaderName == c.program.Name
	if leaderHasName && mayCopy {
		return leaderName, true
	}
	if c.record != nil {
		return c.record.Name, true
	}
	return "", false
}

// allMembersReportOwnName reports whether all other full members have recently reported the same application name as
// this server. Old reports do not count, because their senders may have returned to a former name since.
func (c *identityCheck) allMembersReportOwnName(now time.Duration) bool {
	m, self := &c.r.membership, c.r.shared.identity
	for _, list := range [...][]raft.Member{m.Voters, m.Outgoing, m.Learners, m.WantedVoters, m.WantedLearners} {
		for _, member := range list {
			isSelf := member.ID == self.Server && member.Store == self.Store
			if isSelf || c.r.isWitness(member) {
				continue
			}
			p := c.find(member.ID, member.Store)
			hasRecentReport := p != nil && p.conflict == nil && now-p.heardAt <= c.r.timeoutMin()
			if !hasRecentReport {
				return false
			}
			hasOwnName := len(p.claim.Names) > 0 && p.claim.Names[0] == c.claim.Names[0]
			if !hasOwnName {
				return false
			}
		}
	}
	return true
}

// hasSecondMember reports whether another server has really joined: it is a voter, or has stored entries as a learner. Being
// listed in the membership is not enough: a server with a different bootstrap record can be listed, but never stores entries.
func (c *identityCheck) hasSecondMember() bool {
	m := &c.r.membership
	if len(m.Voters) > 1 || m.Joint() || !c.r.isOnlyVoter() {
		return true
	}
	if len(m.Learners) == 0 {
		return false
	}
	return slices.ContainsFunc(c.r.node.Status().Progress, func(p raft.ProgressStatus) bool { return p.Match > 0 })
}

// finishRecordUpdate handles the result of writing or deleting a record. A failure is reported and retried later. It
// does not stop the replica, because the previous record remains valid.
func (c *identityCheck) finishRecordUpdate(now time.Duration, record *appname.Record, err error) {
	r := c.r
	c.writing = false
	var problem error
	switch {
	case err != nil:
		c.retryAt = now + identityRetryDelay
		problem = fmt.Errorf("cannot update a record of group %d; check the disk that holds the snapshots: %w", r.group.ID, err)
	case record != nil:
		c.setRecord(record)
	default:
		c.restoredAlone = false
	}
	if r.setProblem(recordProblem(r.group.ID), problem) {
		r.emitEvent(Event{Kind: EventProblem, Err: problem})
	}
}
