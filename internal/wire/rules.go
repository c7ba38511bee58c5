package wire

import (
	"math"
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// Rules are the part of a group's replicated state that decides how later entries are executed
// (design/upgrades.md#versions). The body of an upgrade entry is the group's new Rules.
type Rules struct {
	// Level selects oarlock's own behaviour (design/upgrades.md#levels). It is 0 until the group's first upgrade entry.
	Level   uint64
	Initial Initial  // always InitialAbsent below level 2
	Held    bool     // upgrades are on hold: the leader activates no new version or schema
	Version uint64   // the active version of the application
	Schema  []string // the active schema, sorted; nil if there is none. The items are never modified
	// Catalog identifies the cluster's catalog. It is zero except in the default group of a cluster with shards.
	Catalog CatalogMark
	// Raised has the limits that have risen above those of the bootstrap. The others are zero.
	Raised raft.GroupLimits
}

// Initial tells whether the log holds the group's initial state (design/upgrades.md#replays). The numbers are stored.
type Initial uint8

// The values of Rules.Initial.
const (
	InitialAbsent Initial = 0 // it does not, or there has since been a rollback or a change of level, version or schema
	InitialDue    Initial = 1 // the next upgrade entry decides
	InitialLogged Initial = 2
)

// Finalized reports whether the group has had an upgrade entry. Until then, everything that the group stores or sends
// must be readable by release 0.2.0.
func (r Rules) Finalized() bool { return r.Level > 0 }

// LegacyRules returns the rules of a group that is not finalized.
func LegacyRules() Rules { return Rules{Version: 1} }

// Equal reports whether both rules are the same.
func (r Rules) Equal(o Rules) bool {
	return r.Initial == o.Initial && r.Held == o.Held && r.Catalog == o.Catalog && r.Raised == o.Raised && r.ExecutesLike(o)
}

// ExecutesLike reports whether both rules have the same level, version and schema.
func (r Rules) ExecutesLike(o Rules) bool {
	return r.Level == o.Level && r.Version == o.Version && slices.Equal(r.Schema, o.Schema)
}

// AppendRules appends the record of r: [record version, finalized, held, version, [item...]]. The items are bin values.
// If r.Catalog is set, it is a sixth element: [cluster, founder, active].
func AppendRules(dst []byte, r Rules) []byte { return AppendUpgrade(dst, r, nil) }

// AppendUpgrade appends the body of an upgrade entry. That is the record of r, which includes the initial state in the
// entry that changes r.Initial from InitialDue to InitialLogged.
func AppendUpgrade(dst []byte, r Rules, initialState []byte) []byte {
	fields, items := 5, r.packedItems(initialState)
	if !r.Catalog.IsZero() {
		fields++
	}
	dst = append(appendArray(dst, fields), recordVersion)
	dst = appendBool(appendBool(dst, r.Finalized()), r.Held)
	dst = appendArray(appendUint(dst, r.PackedVersion()), len(items))
	for _, item := range items {
		dst = appendBin(dst, []byte(item))
	}
	if m := &r.Catalog; !m.IsZero() {
		dst = appendBool(appendBin(appendBin(appendArray(dst, 3), m.Cluster[:]), m.Founder[:]), m.Active)
	}
	return dst
}

// DecodeRules reads what AppendRules wrote. An error matches ErrMalformed.
func DecodeRules(b []byte) (Rules, error) {
	c := cursor{b: b}
	r := c.rules()
	if err := c.finish("upgrade record"); err != nil {
		return Rules{}, err
	}
	return r, nil
}

// DecodeUpgrade reads what AppendUpgrade wrote. An error matches ErrMalformed.
func DecodeUpgrade(b []byte) (r Rules, initialState []byte, err error) {
	c := cursor{b: b}
	r, initialState = c.upgrade()
	if err := c.finish("upgrade record"); err != nil {
		return Rules{}, nil, err
	}
	return r, initialState, nil
}

func (c *cursor) rules() Rules {
	r, initialState := c.upgrade()
	if len(initialState) > 0 {
		c.fail("only an upgrade entry can hold an initial state")
	}
	return r
}

func (c *cursor) upgrade() (r Rules, initialState []byte) {
	fields := c.arrayUpTo(6)
	if fields < 5 {
		c.fail("array has the wrong length")
	} else if c.uint() != recordVersion {
		c.fail("unsupported record version")
	}
	finalized := c.bool()
	r = Rules{Held: c.bool(), Version: c.uint()}
	for n := c.arrayUpTo(math.MaxInt32); n > 0 && c.failure == ""; n-- {
		item := string(c.bin())
		if last := len(r.Schema) - 1; last >= 0 && r.Schema[last] >= item {
			c.fail("the items of the schema are not in increasing order")
		}
		r.Schema = append(r.Schema, item)
	}
	if finalized {
		r.Level = 1
		initialState = c.unpackLevel(&r)
	}
	if r.Version == 0 {
		c.fail("the version of the application is 0")
	}
	if fields == 6 {
		c.array(3)
		if r.Catalog = (CatalogMark{Cluster: c.id16(), Founder: c.id16(), Active: c.bool()}); r.Catalog.IsZero() {
			c.fail("the mark of the catalog is empty")
		}
	}
	return r, initialState
}

// AppliedBytesMax is an upper bound for the size of the first record (Applied) of a snapshot stream, even with the
// largest schema.
const AppliedBytesMax = 4 << 20

// SnapshotRules returns the rules in the first record of a snapshot stream. The result is zero if the group was not
// finalized, or if the record is invalid.
func SnapshotRules(head []byte) Rules {
	c := cursor{b: head}
	at, _ := DecodeApplied(c.bin()) // Ignore the error: an invalid record yields zero Rules, as documented.
	return at.Rules
}
