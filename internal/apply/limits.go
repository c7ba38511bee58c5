package apply

import (
	"cmp"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A group's limits are those of its bootstrap, or the higher ones in its rules (design/upgrades.md#raised-limits).

// LimitsWithDefaults fills in the zero fields of a group's stored limits. Existing groups rely on these defaults for the
// results of their entries, so the values must never change.
func LimitsWithDefaults(l raft.GroupLimits) raft.GroupLimits {
	l.SessionsMax = cmp.Or(l.SessionsMax, 10_000)
	l.SessionResultsMax = cmp.Or(l.SessionResultsMax, 256)
	l.SessionResultBytes = cmp.Or(l.SessionResultBytes, 1<<20)
	l.SessionExpiryNanos = cmp.Or(l.SessionExpiryNanos, int64(time.Hour))
	l.ResultBytesMax = cmp.Or(l.ResultBytesMax, 2<<20)
	return l
}

// LimitsOfNewGroup returns the limits with which a server bootstraps a group, given those that its settings state.
func LimitsOfNewGroup(stated raft.GroupLimits) raft.GroupLimits {
	// This limit also bounds batches: a batch takes no more commands from one session than the session can cache results for.
	stated.SessionResultBytes = cmp.Or(stated.SessionResultBytes, 32<<20)
	return LimitsWithDefaults(stated)
}

// Limits returns the limits under which the next entry is executed, or nil while they are unknown. The pointer changes only
// with the value, which must not be modified. It is safe for concurrent use.
func (a *Applier) Limits() *raft.GroupLimits { return a.limits.Load() }

// setFirstLimits takes the limits of the bootstrap, which the metadata of each snapshot repeats.
func (a *Applier) setFirstLimits(first raft.GroupLimits) {
	a.firstLimits = LimitsWithDefaults(first)
	a.updateLimits()
}

// updateLimits follows each change of the first limits or of the rules.
func (a *Applier) updateLimits() {
	limits := wire.HigherLimits(LimitsWithDefaults(a.firstLimits), a.Rules().Raised)
	if t := a.sessions; limits != t.limits {
		t.limits = limits
		for s := t.oldest; s != nil; s = s.next {
			t.noteCacheSize(s)
		}
	}
	isKnown := a.firstLimits != raft.GroupLimits{}
	if published := a.Limits(); isKnown && (published == nil || *published != limits) {
		a.limits.Store(&limits)
	}
}
