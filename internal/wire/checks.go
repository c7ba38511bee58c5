package wire

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// ErrQuarantined means that a replica refuses a request because its state differs from that of the majority, or from
// a seal. It has no wire code, so it is always combined with a second error that makes every client, old ones
// included, try another server.
var ErrQuarantined = KindQuarantined.Mark(errors.New("this server is quarantined"))

// CheckAction selects what a requested state check does besides comparing the replicas.
type CheckAction string

// The values of CheckAction.
const (
	// CheckNow compares the replicas and does nothing else.
	CheckNow CheckAction = "now"
	// CheckSave also makes every replica save its state at the checked index.
	CheckSave CheckAction = "save"
	// CheckDismiss clears all reported DifferenceResults and DifferenceRestore findings before comparing. These describe
	// past events, so a later successful check cannot clear them.
	CheckDismiss CheckAction = "dismiss"
)

// Validate returns an error that matches ErrMalformed if the action is unknown.
func (a CheckAction) Validate() error {
	if a != CheckNow && a != CheckSave && a != CheckDismiss {
		return fmt.Errorf("%w: unknown check action %q: use %q, %q or %q", ErrMalformed, string(a), CheckNow, CheckSave, CheckDismiss)
	}
	return nil
}

// DifferenceKind is the kind of mismatch that a state check has found.
type DifferenceKind string

// The values of DifferenceKind.
const (
	// DifferenceState means that replicas have different state hashes at the same index.
	DifferenceState DifferenceKind = "state"
	// DifferenceResults means that replicas have returned different results for the same commands.
	DifferenceResults DifferenceKind = "results"
	// DifferenceRestore means that the state hash after restoring a snapshot differed from the hash when the snapshot was taken.
	DifferenceRestore DifferenceKind = "restore"
	// DifferenceHidden means that replicas of one build have different data behind the pointers of a Go type that encodes
	// itself. It quarantines no replica.
	DifferenceHidden DifferenceKind = "hidden"
)

// Difference is a difference that the state checks have found.
type Difference struct {
	Kind DifferenceKind `msgpack:"kind"`
	// Servers lists the servers that deviate, and Others the servers that they differ from. If the deviating servers cannot
	// be identified, for example because all differ from each other, Servers lists all of them and Others is empty.
	Servers []raft.ServerID `msgpack:"servers"`
	Others  []raft.ServerID `msgpack:"others"`
	// First and Last bound, inclusively, the log entries during which the difference arose. The cause is one of these
	// entries, or a change that bypassed the log in that period. For DifferenceRestore, both are the index of the snapshot.
	First raft.Index `msgpack:"first"`
	Last  raft.Index `msgpack:"last"`
	Text  string     `msgpack:"text"` // a description for the operator, with the next step
	// AcrossBuilds is true if the states have differed only between replicas of different builds, from the first finding on.
	// It is false if that is unknown.
	AcrossBuilds bool `json:",omitempty" msgpack:"across_builds,omitempty"`
}

// CheckStatus is what one replica knows from the state checks of its group.
type CheckStatus struct {
	Index      raft.Index `msgpack:"index"`       // the latest index at which this replica took part in a check
	StateIndex raft.Index `msgpack:"state_index"` // the latest index at which this replica's state hash was compared with a peer's
	Checks     uint64     `msgpack:"checks"`      // checks that this replica has taken part in since it started
	Found      uint64     `msgpack:"found"`       // the number of differences that this replica has reported since it started
	HashNanos  int64      `msgpack:"hash_nanos"`  // time that this replica has spent in StateHash since it started
	Build      uint64     `msgpack:"build"`       // the hash of this server's program

	// Differences lists the current differences between any replicas of the group, at most one of each kind.
	Differences []Difference `msgpack:"differences"`

	Quarantined bool `msgpack:"quarantined"`
	Released    bool `msgpack:"released"`  // an operator ended the quarantine, and the replica has not passed a check since
	Replacing   bool `msgpack:"replacing"` // the state is being replaced with the leader's

	// ReplayPending is true until the replica has compared the entries that it executes again with the seals. After a change
	// of program, it also covers the first seal, and the check that precedes an activation.
	ReplayPending bool `json:",omitempty" msgpack:"replay_pending,omitempty"`
	// ReplayDiffers describes the entries that the running program executes differently from the previous one, if any.
	ReplayDiffers string `json:",omitempty" msgpack:"replay_differs,omitempty"`
	// ReplayKind is the kind of ReplayDiffers, if it has one.
	ReplayKind Kind `json:"-" msgpack:"replay_kind,omitempty"`
	// ReplayUnchecked describes the entries for which the running program was not compared with the previous one, if any.
	ReplayUnchecked string `json:",omitempty" msgpack:"replay_unchecked,omitempty"`
}

// CheckOutcome is the outcome of a state check for one replica.
type CheckOutcome string

// The values of CheckOutcome.
const (
	// OutcomeAgrees means that the replica is not listed as differing, and that its state hash equals that of another replica. For
	// a state machine without a state hash, their snapshots are equal instead. The only member of a group also agrees.
	OutcomeAgrees CheckOutcome = "agrees"
	// OutcomeDiffers means that a Difference lists the replica as differing.
	OutcomeDiffers CheckOutcome = "differs"
	// OutcomeNotCompared means that the replica answered, but could not be compared with any other.
	OutcomeNotCompared CheckOutcome = "not_compared"
	// OutcomeNoAnswer means that the server has stopped, or is unreachable or far behind.
	OutcomeNoAnswer CheckOutcome = "no_answer"
)

// ReplicaCheck is the result of a state check for one replica.
type ReplicaCheck struct {
	Server  raft.ServerID `msgpack:"server"`
	Voter   bool          `msgpack:"voter"`
	Outcome CheckOutcome  `msgpack:"outcome"`
	Reason  string        `msgpack:"reason"` // why the replica was not compared or did not answer, or a remark if it agrees

	Build       uint64 `msgpack:"build"`
	Hashed      bool   `msgpack:"hashed"` // StateHash is set
	StateHash   uint64 `msgpack:"state_hash"`
	Quarantined bool   `msgpack:"quarantined"` // the replica is quarantined after this check
	// SnapshotHash is a hash of the replica's snapshot if its state machine has no state hash. It is zero if there is none.
	SnapshotHash uint64 `json:",omitempty" msgpack:"snapshot_hash,omitempty"`

	Saved     bool   `msgpack:"saved"`      // with CheckSave: the server holds its state at the checked index
	SaveError string `msgpack:"save_error"` // with CheckSave: why a server that answered has not saved its state
}

// CheckResult is the result of a requested state check.
type CheckResult struct {
	Index       raft.Index     `msgpack:"index"`       // the entry after which the replicas were compared
	Replicas    []ReplicaCheck `msgpack:"replicas"`    // all members, by id
	Differences []Difference   `msgpack:"differences"` // all current differences, including those found earlier
	// Unchecked describes what the check could not compare, such as a field that the state hash leaves out. Agrees ignores it.
	Unchecked []string `json:",omitempty" msgpack:"unchecked,omitempty"`
}

// Agrees reports whether the state of every member was compared and there is no difference. It is false for the zero value,
// which comes with an error. Without a state hash, it is true only if the snapshots are equal byte for byte.
func (r CheckResult) Agrees() bool {
	for _, one := range r.Replicas {
		if one.Outcome != OutcomeAgrees || one.Quarantined {
			return false
		}
	}
	return len(r.Replicas) > 0 && len(r.Differences) == 0
}

// Replacement is the result of replacing a replica's state.
type Replacement struct {
	From      raft.ServerID `msgpack:"from"`       // the server whose state was copied
	Index     raft.Index    `msgpack:"index"`      // the log index of the copied state
	KeptIndex raft.Index    `msgpack:"kept_index"` // the index of the old state, which the server keeps
}

// ParseCheck decodes a CheckResult. Errors match ErrMalformed.
func ParseCheck(result []byte) (r CheckResult, err error) {
	err = DecodeClientValue(result, &r)
	return r, err
}

// ParseReplacement decodes a Replacement. Errors match ErrMalformed.
func ParseReplacement(result []byte) (r Replacement, err error) {
	err = DecodeClientValue(result, &r)
	return r, err
}

// CheckRecordName is the name of the local record that holds a CheckRecord.
const CheckRecordName = "checks"
