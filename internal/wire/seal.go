package wire

import (
	"bytes"

	"github.com/oarlock/oarlock/raft"
)

// CheckHash describes a replica's state at one check. CheckReport explains the fields. 0.11.0 has stored such values in a local record.
type CheckHash struct {
	Index      raft.Index `msgpack:"index"`
	Build      uint64     `msgpack:"build"`
	Declared   bool       `msgpack:"declared,omitempty"`
	State      uint64     `msgpack:"state"`
	Plain      uint64     `msgpack:"plain,omitempty"`
	Refusals   uint64     `msgpack:"refusals,omitempty"`
	Attributes uint64     `msgpack:"attributes,omitempty"`

	Fields map[string]uint64 `msgpack:"fields,omitempty"`
	Hidden HiddenHashes      `msgpack:"hidden,omitempty"`
}

// A Seal records the right state at the check that precedes it in the log (design/upgrades.md#seals). The build of its hash is trusted
// for the entries after the seal.
type Seal struct {
	Hash CheckHash `msgpack:"hash"`
	// Confirmed is the last entry of which the deciding replicas were sure. The seal itself defines the later ones.
	Confirmed raft.Index `msgpack:"confirmed,omitempty"`
	// Overrules means that a replica with another state may have been sure of it: the seal moves the trust, defines entries of
	// which no replica was sure, or is forced.
	Overrules bool `msgpack:"overrules,omitempty"`
	// Forced means that an operator has chosen the state.
	Forced bool `msgpack:"forced,omitempty"`
}

// Checks and seals are no-op entries, which the clients and archivers of every release pass on. An anchor begins with another byte.
const (
	checkEntryPrefix = "\xc1c"
	sealEntryPrefix  = "\xc1s"
)

// CheckEntry returns the body of a check's entry.
func CheckEntry() []byte { return []byte(checkEntryPrefix) }

// SealEntry returns the body of a seal's entry.
func SealEntry(s *Seal) ([]byte, error) {
	value, err := EncodeClientValue(s)
	return append([]byte(sealEntryPrefix), value...), err
}

// DecodeNoOp reads the body of a no-op entry. Both results are zero if it is neither a check nor a seal. An error matches ErrMalformed.
func DecodeNoOp(body []byte) (isCheck bool, _ *Seal, _ error) {
	value, isSeal := bytes.CutPrefix(body, []byte(sealEntryPrefix))
	if !isSeal {
		return bytes.HasPrefix(body, []byte(checkEntryPrefix)), nil, nil
	}
	s := new(Seal)
	return false, s, DecodeClientValue(value, s)
}

// Trust is the replicated state behind the seals. It is zero below LevelSeals, and for a durable state machine.
type Trust struct {
	Build     uint64     `msgpack:"build,omitempty"`     // zero trusts every build
	Displaced uint64     `msgpack:"displaced,omitempty"` // the build that gets the trust back as soon as it agrees, or zero
	Overruled raft.Index `msgpack:"overruled,omitempty"` // the check of the latest seal that overrules
	Refusals  uint64     `msgpack:"refusals,omitempty"`  // a running hash of which commands were refused
}
