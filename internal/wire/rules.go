package wire

import (
	"math"
	"slices"
)

// Rules are the part of a group's replicated state that decides how later entries are executed (decision 57). The body
// of an upgrade entry is the group's new Rules.
type Rules struct {
	// Finalized is false until the group's first upgrade entry. Until then, everything that the group stores or sends
	// must be readable by release 0.2.0.
	Finalized bool
	Held      bool     // upgrades are on hold: the leader activates no new version or schema
	Version   uint64   // the active version of the application
	Schema    []string // the active schema, sorted; nil if there is none. The items are never modified
	// Catalog identifies the cluster's catalog. It is zero except in the default group of a cluster with shards.
	Catalog CatalogMark
}

// LegacyRules returns the rules of a group that is not finalized.
func LegacyRules() Rules { return Rules{Version: 1} }

// Equal reports whether both rules are the same.
func (r Rules) Equal(o Rules) bool {
	return r.Finalized == o.Finalized && r.Held == o.Held && r.Version == o.Version && r.Catalog == o.Catalog && slices.Equal(r.Schema, o.Schema)
}

// AppendRules appends the record of r: [record version, finalized, held, version, [item...]]. The items are bin values.
// If r.Catalog is set, it is a sixth element: [cluster, founder, active].
func AppendRules(dst []byte, r Rules) []byte {
	fields := 5
	if !r.Catalog.IsZero() {
		fields++
	}
	dst = append(appendArray(dst, fields), recordVersion)
	dst = appendBool(appendBool(dst, r.Finalized), r.Held)
	dst = appendArray(appendUint(dst, r.Version), len(r.Schema))
	for _, item := range r.Schema {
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

func (c *cursor) rules() Rules {
	fields := c.arrayUpTo(6)
	if fields < 5 {
		c.fail("array has the wrong length")
	} else if c.uint() != recordVersion {
		c.fail("unsupported record version")
	}
	r := Rules{Finalized: c.bool(), Held: c.bool(), Version: c.uint()}
	if r.Version == 0 {
		c.fail("the version of the application is 0")
	}
	for n := c.arrayUpTo(math.MaxInt32); n > 0 && c.failure == ""; n-- {
		item := string(c.bin())
		if last := len(r.Schema) - 1; last >= 0 && r.Schema[last] >= item {
			c.fail("the items of the schema are not in increasing order")
		}
		r.Schema = append(r.Schema, item)
	}
	if fields == 6 {
		c.array(3)
		if r.Catalog = (CatalogMark{Cluster: c.id16(), Founder: c.id16(), Active: c.bool()}); r.Catalog.IsZero() {
			c.fail("the mark of the catalog is empty")
		}
	}
	return r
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
