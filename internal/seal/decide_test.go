package seal

import (
	"testing"

	"github.com/oarlock/oarlock/internal/wire"
)

// The search has only declared builds with a plain hash. These tests cover the other kinds.

func TestOnlyAProofMakesStatesDifferent(t *testing.T) {
	type hash = wire.CheckHash
	fields := func(a uint64) map[string]uint64 { return map[string]uint64{"a": a} }
	layer := hash{Build: 1, Declared: true, State: 10, Plain: 20, Fields: map[string]uint64{"a": 1, "b": 2}}
	raw := hash{Build: 1, Declared: true, State: 10}
	for _, c := range []struct {
		name       string
		own, right hash
		want       Verdict
	}{
		{"the same state", layer, layer, Equal},
		{"other refusals", hash{Build: 2, Declared: true, State: 10, Plain: 20, Refusals: 1}, layer, Different},
		{"one build, other encoded values", hash{Build: 1, Declared: true, State: 11, Plain: 20}, layer, Different},
		{"two builds, other encoded values", hash{Build: 2, Declared: true, State: 11, Plain: 20}, layer, Equal},
		{"two builds, other plain values", hash{Build: 2, Declared: true, State: 11, Plain: 21}, layer, Different},
		{"a dropped field", hash{Build: 2, State: 11, Plain: 11, Fields: fields(1)}, layer, Equal},
		{"a dropped field, and another plain one", hash{Build: 2, State: 11, Plain: 11, Fields: fields(3)}, layer, Different},
		{"a dropped field, and maybe another encoded one", hash{Build: 2, State: 11, Plain: 21, Fields: fields(3)}, layer, Unclear},
		{"a raw machine, other refusals", hash{Build: 2, Declared: true, State: 10, Refusals: 1}, raw, Equal},
		{"a raw machine, one build", hash{Build: 1, Declared: true, State: 11}, raw, Unclear},
		{"a raw machine, two builds", hash{Build: 2, Declared: true, State: 11}, raw, Unclear},
	} {
		if got := Compare(&c.own, &c.right); got != c.want {
			t.Errorf("%s: the verdict is %d, not %d", c.name, got, c.want)
		}
	}
}

func TestDismissalComparesEachPairOfStates(t *testing.T) {
	report := func(b, hash uint64, fields map[string]uint64) wire.CheckReport {
		return wire.CheckReport{Build: b, Hashed: true, Declared: len(fields) > 0, StateHash: hash, PlainHash: hash, Fields: fields, Abstains: true}
	}
	c := Check{Index: 5, Trusted: 1, HasQuorum: true, IsComplete: true, IsDismissal: true, Reports: []wire.CheckReport{
		report(3, 30, nil), // It drops the field in which the others differ.
		report(1, 10, map[string]uint64{"a": 1}),
		report(2, 20, map[string]uint64{"a": 2}),
	}}
	if s := c.Decide(nil); s != nil {
		t.Fatalf("a dismissal chooses between states: %+v", s)
	}
}
