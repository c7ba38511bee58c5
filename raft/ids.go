package raft

import (
	"fmt"
)

// ServerID identifies a member of a group, independently of its address. The operator chooses it, and must never reuse
// the id of a removed server. Zero is not a valid id.
type ServerID uint64

// GroupID names one replicated log among the many that a server may hold. Zero is not a group.
type GroupID uint64

// DefaultGroup is the group of an application that has only one.
const DefaultGroup GroupID = 1

// ClusterID is the random id of a cluster. Servers of different clusters refuse to work together, whatever their
// addresses.
type ClusterID [16]byte

// StoreID is the random id that a data directory gets when it is formatted. A server whose disk was lost and formatted
// again has the same ServerID and another StoreID. It is unrecognized until a membership change admits it.
type StoreID [16]byte

// RunID is a random number that a process chooses at startup and sends in each handshake. It shows whether two messages
// came from the same process run. Run ids have no order, so they cannot show which run was first.
type RunID uint64

// Term is Raft's logical clock: a number that only grows, with at most one leader in each (dissertation 3.3).
type Term uint64

// Index is the position of an entry in the log. The first entry has index 1; zero means before the first entry.
type Index uint64

// SaveSeq is the sequence number of a save. Each Node counts its saves from 1 and never reuses a number. Zero means no save.
type SaveSeq uint64

// Round numbers the heartbeat rounds of one leader in one term, from 1 up, never reused. Zero means none.
type Round uint64

// ReadID identifies a pending read. The caller chooses it, and the Node returns it unchanged.
type ReadID uint64

// Kind is the type of an entry. A server never skips an entry of an unknown kind: it stops applying the log there.
type Kind uint8

const (
	// KindCommand is an application command, together with the header that identifies its session.
	KindCommand Kind = 1
	// KindNoOp is the empty entry that a leader appends at the start of its term (dissertation 3.6.2 and 6.4).
	KindNoOp Kind = 2
	// KindMembership holds a Membership, which takes effect as soon as it is appended to a log (dissertation 4.1).
	KindMembership Kind = 3
	// KindClock only advances cluster time, so that timers and sessions also expire in an idle group.
	KindClock Kind = 4
	// KindSession opens or closes a client session.
	KindSession Kind = 5
	// KindRollback is one step of rolling the state back to a backup. See Node.CheckKindSupported.
	KindRollback Kind = 6
	// KindUpgrade finalizes the group, or changes the active version or schema of its application.
	KindUpgrade Kind = 7
)

// String returns the kind's name as traces and documents show it.
func (k Kind) String() string {
	switch k {
	case KindCommand:
		return "command"
	case KindNoOp:
		return "no-op"
	case KindMembership:
		return "membership"
	case KindClock:
		return "clock"
	case KindSession:
		return "session"
	case KindRollback:
		return "set-back"
	case KindUpgrade:
		return "upgrade"
	}
	return fmt.Sprintf("kind-%d", uint8(k))
}

// String returns the id in the form of a UUID.
func (c ClusterID) String() string { return formatID(c) }

// String returns the id in the form of a UUID.
func (s StoreID) String() string { return formatID(s) }

// IsZero reports whether the id was never set.
func (c ClusterID) IsZero() bool { return c == ClusterID{} }

// IsZero reports whether the id was never set.
func (s StoreID) IsZero() bool { return s == StoreID{} }

func formatID(b [16]byte) string {
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[0:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// ParseClusterID reads the form that ClusterID.String writes; dashes may be left out.
func ParseClusterID(s string) (ClusterID, error) {
	b, err := parseID(s)
	if err != nil {
		return ClusterID{}, fmt.Errorf("cluster id %q: %w", s, err)
	}
	return b, nil
}

// ParseStoreID reads the form that StoreID.String writes; dashes may be left out.
func ParseStoreID(s string) (StoreID, error) {
	b, err := parseID(s)
	if err != nil {
		return StoreID{}, fmt.Errorf("store id %q: %w", s, err)
	}
	return b, nil
}

func parseID(s string) (id [16]byte, err error) {
	digits := 0
	for i := 0; i < len(s); i++ {
		if s[i] == '-' {
			continue
		}
		v, ok := hexDigit(s[i])
		if !ok {
			return id, fmt.Errorf("%q is not a hexadecimal digit", s[i])
		}
		if digits == 32 {
			return id, fmt.Errorf("more than 32 hexadecimal digits")
		}
		id[digits/2] |= v << (4 * (1 - digits%2))
		digits++
	}
	if digits != 32 {
		return id, fmt.Errorf("%d hexadecimal digits, want 32", digits)
	}
	return id, nil
}

func hexDigit(c byte) (byte, bool) {
	switch {
	case '0' <= c && c <= '9':
		return c - '0', true
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10, true
	case 'A' <= c && c <= 'F':
		return c - 'A' + 10, true
	}
	return 0, false
}

// kindMax is the highest entry kind that this version can execute.
const kindMax = KindUpgrade

// CheckKindSupported checks that it is safe to propose an entry of the given kind. Call it on the leader for any kind above
// KindSession, because an older replica stops at a kind that it does not know. Every member, including learners, must be
// reachable, support the kind, and have saved the log up to the given index. The error names a member that fails this check.
func (n *Node) CheckKindSupported(kind Kind, saved Index) error {
	if n.role != RoleLeader {
		return ErrNotLeader
	}
	for _, m := range n.membership().Members() {
		switch {
		case n.isSelf(m):
		case !n.isReachable(m):
			return fmt.Errorf("server %d is unreachable: start it, or remove it from the group", m.ID)
		case max(n.leadership.progressOf(m.ID, m.Store).kindMax, KindSession) < kind:
			return fmt.Errorf("server %d has not reported that it supports %s entries: upgrade it", m.ID, kind)
		case n.leadership.progressOf(m.ID, m.Store).match < saved:
			return fmt.Errorf("server %d has not saved entry %d: check its disk and its network", m.ID, saved)
		}
	}
	return nil
}
