package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/raft"
)

// contradictions acts on proof that the group has two histories with one bootstrap record (design/members.md#histories).
// A follower stops for good. A leader reports the other server, and ignores it.
type contradictions struct {
	basePart
	found   bool // this replica stops as soon as its record is written
	ignored []ignoredPeer
}

// ignoredPeer is a process run whose log contradicts this leader's, and that has not stopped by itself.
type ignoredPeer struct {
	member raft.Member // only ID and Store are set
	run    raft.RunID
	term   raft.Term
}

func (c *contradictions) load(*raft.State) error {
	r := c.r
	err := contradiction.Check(r.shared.records(), r.group.ID, r.shared.identity.Store)
	if errors.Is(err, contradiction.ErrFound) {
		r.fail(err) // The server's other groups can still run.
		return nil
	}
	return err
}

// isEvidence reports whether a message is meant for this replica, and comes from its own group. A stray server of another
// cluster must not stop a healthy replica.
func (r *replica) isEvidence(m *raft.Message) bool {
	_, member := r.membership.Find(m.From, m.FromStore)
	return m.Group == r.group.ID && m.To == r.shared.identity.Server && (member || m.History != 0)
}

// admitMessage reports whether a Raft message may be handled.
func (c *contradictions) admitMessage(m *raft.Message) bool {
	r := c.r
	if index := r.node.Contradiction(m); index != 0 {
		c.stopReplica(m, index)
	}
	if r.role != raft.RoleLeader || m.Term != r.term {
		return !c.found
	}
	from := ignoredPeer{member: senderOf(m), run: m.FromRun, term: m.Term}
	if slices.Contains(c.ignored, from) {
		return false
	}
	switch {
	case m.Match >= r.tail.Next && r.isEvidence(m):
		c.ignore(from, fmt.Sprintf("has entry %d, which the leader never had", m.Match))
	case m.Type == raft.MessageHeartbeatRequest && r.isEvidence(m):
		c.ignore(from, fmt.Sprintf("is a second leader of term %d", m.Term))
	default:
		return !c.found
	}
	return false
}

// stopReplica records that the leader which has sent m lacks this replica's entry at index, and then stops the replica.
func (c *contradictions) stopReplica(m *raft.Message, index raft.Index) {
	r := c.r
	if c.found || !r.isEvidence(m) {
		return
	}
	c.found = true
	record := contradiction.Record{Store: r.shared.identity.Store, Leader: m.From, Index: index}
	r.addRecordJob(queueFill, contradiction.RecordName, record, func(_ time.Duration, err error) {
		why := record.Err(r.group.ID)
		if err != nil {
			//nolint:errorlint // Matching ErrDamaged would start a repair.
			why = fmt.Errorf("%w; do not start the server on this directory again, because it could not record that: %v", why, err)
		}
		r.fail(why)
	})
}

func (c *contradictions) ignore(p ignoredPeer, evidence string) {
	c.ignored = append(c.ignored, p)
	problem := fmt.Errorf("the log of server %d contradicts the leader's in group %d: it %s; it may have the only copy of some writes: "+
		"stop it, move its data directory aside, and replace its disk as if it were lost", p.member.ID, c.r.group.ID, evidence)
	c.r.setProblem(c.problemName(p), problem)
	c.r.emitEvent(Event{Kind: EventProblem, Server: p.member.ID, Err: problem})
}

func (c *contradictions) problemName(p ignoredPeer) string {
	return fmt.Sprintf("group %d contradiction %s", c.r.group.ID, p.member.Store)
}

// turn ends the reports about stores that have left the group.
func (c *contradictions) turn(time.Duration) {
	c.ignored = slices.DeleteFunc(c.ignored, func(p ignoredPeer) bool {
		_, member := c.r.membership.Find(p.member.ID, p.member.Store)
		if !member {
			c.r.setProblem(c.problemName(p), nil)
		}
		return !member
	})
}
