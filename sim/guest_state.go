package sim

import (
	"bytes"
	"errors"
	"hash/fnv"
	"io"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// userState identifies the state of a userMachine by a hash. In a traced run it also holds a snapshot.
type userState struct {
	hash     uint64
	known    bool
	snapshot []byte // nil if the snapshot was not kept
}

// differingHashes returns both hashes if the states differ. It returns nil if they are equal or one is unknown.
func (s userState) differingHashes(o userState) *[2]uint64 {
	if !s.known || !o.known || s.hash == o.hash {
		return nil
	}
	return &[2]uint64{s.hash, o.hash}
}

// describeDifference returns a suffix for an error message that shows where two snapshots differ, or "" if one was not
// kept.
func (s userState) describeDifference(o userState) string {
	if s.snapshot == nil || o.snapshot == nil {
		return ""
	}
	return "; " + parts.Difference(s.snapshot, o.snapshot)
}

// keptSnapshotBytesMax is the size of the largest snapshot that is kept for a byte-wise comparison.
const keptSnapshotBytesMax = 64 << 10

// fingerprint returns the state of an instance, from StateHash or else from a snapshot. The state is unknown if neither
// can be used.
func (g *userOracle) fingerprint(who *userMachine) (s userState) {
	if g.w.failure != nil {
		return s
	}
	if h, ok := who.machine.(statemachine.Hasher); ok {
		s.known = g.callMachine(who, 0, nil, "StateHash", func() { s.hash = h.StateHash() })
		return s
	}
	if g.plan.snapshotsVary {
		return s
	}
	h, kept := fnv.New64a(), new(bytes.Buffer)
	to := io.Writer(h)
	if g.w.fullTrace != nil {
		to = io.MultiWriter(h, kept)
	}
	var failed error
	refused := false
	ok := g.callMachine(who, 0, nil, "Snapshot", func() {
		captured, err := parts.TakeSnapshot(who.machine)
		if refused = err != nil || captured == nil; refused {
			return
		}
		_, failed = captured.WriteTo(to)
		failed = errors.Join(failed, captured.Close())
	})
	if ok && failed != nil {
		g.fail(checkUserCapture, who, 0, nil, nil, "a snapshot of server %d cannot be written: %v", who.server, failed)
	}
	s.hash, s.known = h.Sum64(), ok && failed == nil && !refused
	if kept.Len() > 0 && kept.Len() <= keptSnapshotBytesMax {
		s.snapshot = kept.Bytes()
	}
	return s
}
