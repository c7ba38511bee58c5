package wire

import (
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/oarlock/oarlock/raft"
)

// ClientMember is one server in a membership.
type ClientMember struct {
	ID      uint64 `msgpack:"id"`
	Store   []byte `msgpack:"store"` // 16 bytes
	Address string `msgpack:"address"`
}

// ClientMembership is the result of the members and change_membership methods: a membership and the index of its log entry.
type ClientMembership struct {
	Index          uint64         `msgpack:"index"`
	Voters         []ClientMember `msgpack:"voters"`
	Outgoing       []ClientMember `msgpack:"outgoing"`
	Learners       []ClientMember `msgpack:"learners"`
	WantedVoters   []ClientMember `msgpack:"wanted_voters"`
	WantedLearners []ClientMember `msgpack:"wanted_learners"`
}

// ClientPlan is the result of plan_membership.
type ClientPlan struct {
	From      ClientMembership   `msgpack:"from"`
	Committed bool               `msgpack:"committed"`
	Stages    []ClientMembership `msgpack:"stages"` // the memberships that the change passes through; their Index is 0
	Members   []ClientPlanMember `msgpack:"members"`
	Before    int64              `msgpack:"before"`
	During    int64              `msgpack:"during"`
	After     int64              `msgpack:"after"`
	// Code and Text are the error with which the change would be refused now. Both are zero if it would be accepted.
	Code uint64 `msgpack:"code"`
	Text string `msgpack:"text"`
}

// ClientPlanMember is one server in a ClientPlan.
type ClientPlanMember struct {
	Member    ClientMember `msgpack:"member"`
	Votes     bool         `msgpack:"votes"`
	Learns    bool         `msgpack:"learns"`
	WillVote  bool         `msgpack:"will_vote"`
	WillLearn bool         `msgpack:"will_learn"`
	Heard     bool         `msgpack:"heard"`
	Silent    int64        `msgpack:"silent"` // nanoseconds since the server last responded; negative if it never has
	Behind    uint64       `msgpack:"behind"`
}

// ClientMembersOf converts a list of members to its wire form.
func ClientMembersOf(list []raft.Member) []ClientMember {
	out := make([]ClientMember, len(list))
	for i, m := range list {
		out[i] = clientMemberOf(m)
	}
	return out
}

func clientMemberOf(m raft.Member) ClientMember {
	return ClientMember{ID: uint64(m.ID), Store: m.Store[:], Address: m.Address}
}

// ClientMembershipOf converts a membership to its wire form.
func ClientMembershipOf(at raft.MembershipAt) ClientMembership {
	m := at.Membership
	return ClientMembership{
		Index: uint64(at.Index), Voters: ClientMembersOf(m.Voters), Outgoing: ClientMembersOf(m.Outgoing),
		Learners: ClientMembersOf(m.Learners), WantedVoters: ClientMembersOf(m.WantedVoters),
		WantedLearners: ClientMembersOf(m.WantedLearners),
	}
}

// MembershipAt converts a membership back from its wire form. Errors match ErrMalformed.
func (m ClientMembership) MembershipAt() (at raft.MembershipAt, err error) {
	at.Index = raft.Index(m.Index)
	for _, part := range []struct {
		from []ClientMember
		into *[]raft.Member
	}{
		{m.Voters, &at.Membership.Voters},
		{m.Outgoing, &at.Membership.Outgoing},
		{m.Learners, &at.Membership.Learners},
		{m.WantedVoters, &at.Membership.WantedVoters},
		{m.WantedLearners, &at.Membership.WantedLearners},
	} {
		for _, c := range part.from {
			member, err := c.member()
			if err != nil {
				return raft.MembershipAt{}, err
			}
			*part.into = append(*part.into, member)
		}
	}
	return at, nil
}

func (c ClientMember) member() (raft.Member, error) {
	m := raft.Member{ID: raft.ServerID(c.ID), Address: c.Address}
	if len(c.Store) != len(m.Store) {
		return m, fmt.Errorf("%w: server %d has an invalid store id of %d bytes", ErrMalformed, c.ID, len(c.Store))
	}
	copy(m.Store[:], c.Store)
	return m, nil
}

// ClientPlanOf converts a plan to its wire form. refused is the error to send to the client in place of Plan.Refused.
func ClientPlanOf(p raft.MembershipPlan, refused error) ClientPlan {
	c := ClientPlan{
		From: ClientMembershipOf(p.From), Committed: p.Committed, Stages: []ClientMembership{}, Members: []ClientPlanMember{},
		Before: int64(p.Before), During: int64(p.During), After: int64(p.After), Code: uint64(CodeOf(refused)),
	}
	if refused != nil {
		c.Text = refused.Error()
	}
	for _, s := range p.Stages {
		c.Stages = append(c.Stages, ClientMembershipOf(raft.MembershipAt{Membership: s}))
	}
	for _, m := range p.Members {
		silent := int64(m.Silent)
		if m.Silent == raft.Never {
			silent = -1
		}
		c.Members = append(c.Members, ClientPlanMember{
			Member: clientMemberOf(m.Member), Votes: m.Votes, Learns: m.Learns, WillVote: m.WillVote, WillLearn: m.WillLearn,
			Heard: m.Heard, Silent: silent, Behind: uint64(m.Behind),
		})
	}
	return c
}

// Plan converts a plan back from its wire form. Errors match ErrMalformed.
func (c ClientPlan) Plan() (p raft.MembershipPlan, err error) {
	p = raft.MembershipPlan{Committed: c.Committed, Before: int(c.Before), During: int(c.During), After: int(c.After)}
	if p.From, err = c.From.MembershipAt(); err != nil {
		return raft.MembershipPlan{}, err
	}
	for _, s := range c.Stages {
		at, err := s.MembershipAt()
		if err != nil {
			return raft.MembershipPlan{}, err
		}
		p.Stages = append(p.Stages, at.Membership)
	}
	for _, m := range c.Members {
		member, err := m.Member.member()
		if err != nil {
			return raft.MembershipPlan{}, err
		}
		silent := time.Duration(m.Silent)
		if silent < 0 {
			silent = raft.Never
		}
		p.Members = append(p.Members, raft.PlanMember{
			Member: member, Votes: m.Votes, Learns: m.Learns, WillVote: m.WillVote, WillLearn: m.WillLearn, Heard: m.Heard,
			Silent: silent, Behind: raft.Index(m.Behind),
		})
	}
	if c.Code != 0 {
		p.Refused = &RemoteError{Code: Code(min(c.Code, 999)), Text: c.Text}
	}
	return p, nil
}

// changeNames are the names of the kinds of change on the wire.
var changeNames = [...]string{
	raft.ChangeAddVoter: "add_voter", raft.ChangeAddLearner: "add_learner", raft.ChangePromote: "promote",
	raft.ChangeDemote: "demote", raft.ChangeRemove: "remove", raft.ChangeReplace: "replace", raft.ChangeAddress: "address",
}

// changesMax limits the number of changes in one request. No real cluster has this many servers.
const changesMax = 256

// addressBytesMax limits the length of an address in a request.
const addressBytesMax = 255

// AppendClientChange appends the parameters of change_membership and plan_membership that follow the group id: changes,
// from, forced, cancel.
func AppendClientChange(buf []byte, c raft.MembershipChange) []byte {
	buf = appendArray(buf, len(c.Changes))
	for _, change := range c.Changes {
		name := ""
		if int(change.Kind) < len(changeNames) {
			name = changeNames[change.Kind]
		}
		buf = rpcAppendText(appendArray(buf, 4), name)
		buf = appendUint(buf, uint64(change.Member.ID))
		if change.Member.Store.IsZero() {
			buf = append(buf, rpcNil)
		} else {
			buf = rpcAppendBytes(buf, change.Member.Store[:])
		}
		if address := change.Member.Address; utf8.ValidString(address) {
			buf = rpcAppendText(buf, address)
		} else { // Send raw bytes, because replacing the invalid UTF-8 would change the address.
			buf = rpcAppendBytes(buf, []byte(address))
		}
	}
	buf = appendUint(buf, uint64(c.From))
	return appendBool(appendBool(buf, c.Forced), c.Cancel)
}

// membershipChange reads the parameters that AppendClientChange writes.
func (c *rpcCursor) membershipChange() (raft.MembershipChange, error) {
	var m raft.MembershipChange
	n := c.array()
	if n > changesMax {
		return m, fmt.Errorf("%w: too many changes in one request (%d); the maximum is %d", ErrMalformed, n, changesMax)
	}
	for range n {
		if c.array() != 4 {
			return m, fmt.Errorf("%w: a change must be [kind, id, store or nil, address]", ErrMalformed)
		}
		kind := string(c.bytes())
		change := raft.Change{Member: raft.Member{ID: raft.ServerID(c.uint())}}
		if !c.skipNil() {
			store := c.bytes()
			if !c.failed && len(store) != len(change.Member.Store) {
				return m, fmt.Errorf("%w: a store id must have %d bytes, not %d", ErrMalformed, len(change.Member.Store), len(store))
			}
			copy(change.Member.Store[:], store)
		}
		change.Member.Address = string(c.bytes())
		if c.failed {
			return m, nil
		}
		if len(change.Member.Address) > addressBytesMax {
			return m, fmt.Errorf("%w: an address of %d bytes is too long", ErrMalformed, len(change.Member.Address))
		}
		for k, name := range changeNames {
			if name != "" && name == kind {
				change.Kind = raft.ChangeKind(k)
			}
		}
		if change.Kind == 0 {
			return m, fmt.Errorf("%w: unknown kind of change %.40q", ErrMalformed, kind)
		}
		m.Changes = append(m.Changes, change)
	}
	m.From = raft.Index(c.uint())
	m.Forced, m.Cancel = c.bool(), c.bool()
	return m, nil
}

func (c *rpcCursor) bool() bool {
	t := c.peekToken()
	if t.kind != rpcBool {
		c.failed = true
		return false
	}
	v := c.b[0] == 0xc3
	c.take(t)
	return v
}

// ParseMembership decodes the answer that holds a ClientMembership. Errors match ErrMalformed.
func ParseMembership(result []byte) (raft.MembershipAt, error) {
	var m ClientMembership
	if err := DecodeClientValue(result, &m); err != nil {
		return raft.MembershipAt{}, err
	}
	return m.MembershipAt()
}

// ParsePlan decodes the answer that holds a ClientPlan. Errors match ErrMalformed.
func ParsePlan(result []byte) (raft.MembershipPlan, error) {
	var p ClientPlan
	if err := DecodeClientValue(result, &p); err != nil {
		return raft.MembershipPlan{}, err
	}
	return p.Plan()
}
