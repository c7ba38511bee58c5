package sim

import (
	"bytes"
	"errors"
	"hash/fnv"
	"io"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// userState is the state of a copy of a user's machine, in a few bytes and, in a run that is told, as a snapshot.
type userState struct {
	hash     uint64
	known    bool
	snapshot []byte // nil: not kept
}

// differingHashes returns the hashes of two states that differ, nil if they are not known to.
func (s userState) differingHashes(o userState) *[2]uint64 {
	if !s.known || !o.known || s.hash == o.hash {
		return nil
	}
	return &[2]uint64{s.hash, o.hash}
}

// describeDifference says, for the end of a sentence, in which bytes two states differ, if they were kept.
func (s userState) describeDifference(o userState) string {
	if s.snapshot == nil || o.snapshot == nil {
		return ""
	}
	return "; " + parts.Difference(s.snapshot, o.snapshot)
}

// keptSnapshotBytesMax is how large snapshots are kept that are compared byte for byte.
const keptSnapshotBytesMax = 64 << 10

// fingerprint is a machine's state, if it can be had.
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
