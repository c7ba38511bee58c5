package wire

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// recordVersion is the first value of every record. Decoders reject any other version, so that an older program never
// misreads a newer record.
const recordVersion = 1

const (
	// MembersMax is the largest number of servers in one list of a membership.
	MembersMax = 1024
	// AddressBytesMax is the maximum length of an address in a membership or a handshake.
	AddressBytesMax = 1024
)

// AppendHardState appends the record of a group's term and vote: [version, term, vote, lost, the store voted for].
func AppendHardState(dst []byte, h raft.HardState) []byte {
	dst = append(appendArray(dst, 5), recordVersion)
	dst = appendUint(dst, uint64(h.Term))
	dst = appendUint(dst, uint64(h.Vote))
	return appendID16(appendBool(dst, h.Lost), h.VoteStore)
}

// DecodeHardState reads what AppendHardState wrote. b must contain exactly one record; errors match ErrMalformed.
func DecodeHardState(b []byte) (raft.HardState, error) {
	c := cursor{b: b}
	c.recordHeader(5)
	h := raft.HardState{Term: raft.Term(c.uint()), Vote: raft.ServerID(c.uint()), Lost: c.bool(), VoteStore: c.id16()}
	if err := c.finish("hard state"); err != nil {
		return raft.HardState{}, err
	}
	return h, nil
}

// AppendBootstrap appends a group's bootstrap record: [version, membership, limits, complete].
func AppendBootstrap(dst []byte, birth raft.Birth) []byte {
	dst = append(appendArray(dst, 4), recordVersion)
	dst = appendMembers(dst, birth.Membership)
	dst = appendLimits(dst, birth.Limits)
	return appendBool(dst, birth.Complete)
}

// DecodeBootstrap reads what AppendBootstrap wrote. b must contain exactly one record; errors match ErrMalformed.
func DecodeBootstrap(b []byte) (raft.Birth, error) {
	c := cursor{b: b}
	birth := c.bootstrapRecord()
	if err := c.finish("birth"); err != nil {
		return raft.Birth{}, err
	}
	return birth, nil
}

// AppendMembership appends the body of a membership entry: [version, [voters, outgoing, learners, wanted voters, wanted
// learners]]. Each of the five is a list of [id, store, address].
func AppendMembership(dst []byte, m raft.Membership) []byte {
	dst = append(appendArray(dst, 2), recordVersion)
	return appendMembers(dst, m)
}

// DecodeMembership reads what AppendMembership wrote. b must contain exactly one record, and the membership must pass
// raft.Membership.Validate; errors match ErrMalformed.
func DecodeMembership(b []byte) (raft.Membership, error) {
	c := cursor{b: b}
	c.recordHeader(2)
	m := c.members()
	if err := c.finish("membership"); err != nil {
		return raft.Membership{}, err
	}
	if err := m.Validate(); err != nil {
		return raft.Membership{}, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return m, nil
}

// AppendSnapshotMeta appends the description of a snapshot: [version, group, index, term, time, chain, membership,
// membership index, limits, size, checksum].
func AppendSnapshotMeta(dst []byte, m raft.SnapshotMeta) []byte {
	dst = append(appendArray(dst, 11), recordVersion)
	dst = appendUint(dst, uint64(m.Group))
	dst = appendUint(dst, uint64(m.Index))
	dst = appendUint(dst, uint64(m.Term))
	dst = appendUint(dst, uint64(m.Time))
	dst = appendUint(dst, m.Chain)
	dst = appendMembers(dst, m.Membership)
	dst = appendUint(dst, uint64(m.MembershipIndex))
	dst = appendLimits(dst, m.Limits)
	dst = appendUint(dst, uint64(m.Size))
	return appendUint(dst, uint64(m.Checksum))
}

// DecodeSnapshotMeta reads what AppendSnapshotMeta wrote. b must contain exactly one record; errors match ErrMalformed.
func DecodeSnapshotMeta(b []byte) (raft.SnapshotMeta, error) {
	c := cursor{b: b}
	m := c.snapshotMeta()
	if err := c.finish("snapshot description"); err != nil {
		return raft.SnapshotMeta{}, err
	}
	return m, nil
}

func appendMembers(dst []byte, m raft.Membership) []byte {
	dst = appendArray(dst, 5)
	for _, list := range [...][]raft.Member{m.Voters, m.Outgoing, m.Learners, m.WantedVoters, m.WantedLearners} {
		dst = appendArray(dst, len(list))
		for _, member := range list {
			dst = appendArray(dst, 3)
			dst = appendUint(dst, uint64(member.ID))
			dst = appendID16(dst, member.Store)
			dst = appendStr(dst, member.Address)
		}
	}
	return dst
}

func appendLimits(dst []byte, l raft.GroupLimits) []byte {
	dst = appendArray(dst, 5)
	dst = appendUint(dst, uint64(l.SessionsMax))
	dst = appendUint(dst, uint64(l.SessionResultsMax))
	dst = appendUint(dst, uint64(l.SessionResultBytes))
	dst = appendUint(dst, uint64(l.SessionExpiryNanos))
	return appendUint(dst, uint64(l.ResultBytesMax))
}

// recordHeader reads the array header and the version of a record. The count n includes the version.
func (c *cursor) recordHeader(n int) {
	c.array(n)
	if version := c.uint(); version != recordVersion {
		c.fail("unsupported record version")
	}
}

func (c *cursor) bootstrapRecord() raft.Birth {
	c.recordHeader(4)
	birth := raft.Birth{Membership: c.members(), Limits: c.limits(), Complete: c.bool()}
	c.checkMembers(birth.Membership)
	return birth
}

func (c *cursor) snapshotMeta() raft.SnapshotMeta {
	c.recordHeader(11)
	m := raft.SnapshotMeta{
		Group:           raft.GroupID(c.uint()),
		Index:           raft.Index(c.uint()),
		Term:            raft.Term(c.uint()),
		Time:            c.nonNegativeInt64(),
		Chain:           c.uint(),
		Membership:      c.members(),
		MembershipIndex: raft.Index(c.uint()),
		Limits:          c.limits(),
		Size:            c.nonNegativeInt64(),
		Checksum:        c.uint32(),
	}
	c.checkMembers(m.Membership)
	return m
}

// checkMembers rejects an invalid membership. An empty membership is allowed, and means that it is unset.
func (c *cursor) checkMembers(m raft.Membership) {
	if len(m.Voters)+len(m.Outgoing)+len(m.Learners)+len(m.WantedVoters)+len(m.WantedLearners) == 0 {
		return
	}
	if m.Validate() != nil {
		c.fail("an invalid membership")
	}
}

func (c *cursor) members() raft.Membership {
	c.array(5)
	return raft.Membership{
		Voters: c.memberList(), Outgoing: c.memberList(), Learners: c.memberList(),
		WantedVoters: c.memberList(), WantedLearners: c.memberList(),
	}
}

func (c *cursor) memberList() []raft.Member {
	n := c.arrayUpTo(MembersMax)
	if n == 0 {
		return nil
	}
	list := make([]raft.Member, 0, n)
	for range n {
		c.array(3)
		list = append(list, raft.Member{
			ID: raft.ServerID(c.uint()), Store: c.id16(), Address: c.str(AddressBytesMax),
		})
		if c.failure != "" {
			return nil
		}
	}
	return list
}

func (c *cursor) limits() raft.GroupLimits {
	c.array(5)
	return raft.GroupLimits{
		SessionsMax:        c.uint32(),
		SessionResultsMax:  c.uint32(),
		SessionResultBytes: c.uint32(),
		SessionExpiryNanos: c.nonNegativeInt64(),
		ResultBytesMax:     c.uint32(),
	}
}
