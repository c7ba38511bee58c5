package wire

import (
	"slices"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// LevelRaisedLimits is the level from which a group's rules can raise its limits (design/upgrades.md#raised-limits).
const LevelRaisedLimits = 4

// limitsItemPrefix begins the item that holds Rules.Raised in a record. Readers of 0.11.0 take it for an item of the schema,
// whereas they would refuse a further element of the record.
const limitsItemPrefix = schemaItemPrefix + "\x00oarlock limits "

// HigherLimits returns the higher value of each limit.
func HigherLimits(a, b raft.GroupLimits) raft.GroupLimits {
	return raft.GroupLimits{
		SessionsMax: max(a.SessionsMax, b.SessionsMax), SessionResultsMax: max(a.SessionResultsMax, b.SessionResultsMax),
		SessionResultBytes: max(a.SessionResultBytes, b.SessionResultBytes), SessionExpiryNanos: max(a.SessionExpiryNanos, b.SessionExpiryNanos),
		ResultBytesMax: max(a.ResultBytesMax, b.ResultBytesMax),
	}
}

// withLimitsItem adds the item for r.Raised, if there is one, to the sorted items of a record.
func (r Rules) withLimitsItem(items []string) []string {
	if r.Level < LevelRaisedLimits || r.Raised == (raft.GroupLimits{}) {
		return items
	}
	item := string(appendLimits([]byte(limitsItemPrefix), r.Raised))
	at, _ := slices.BinarySearch(items, item)
	return slices.Insert(items, at, item)
}

// unpackLimits sets r.Raised if an item of the record holds it, and reports whether it does.
func (c *cursor) unpackLimits(r *Rules, item string) bool {
	encoded, found := strings.CutPrefix(item, limitsItemPrefix)
	if !found || r.Level < LevelRaisedLimits {
		return false
	}
	limits := cursor{b: []byte(encoded)}
	isRepeated := r.Raised != raft.GroupLimits{}
	r.Raised = limits.limits()
	if limits.finish("limits") != nil || isRepeated || r.Raised == (raft.GroupLimits{}) {
		c.fail("the raised limits are invalid")
	}
	return true
}
