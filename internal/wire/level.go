package wire

import "strings"

// LevelMax is the highest level of rules that this release implements (design/upgrades.md#levels).
const LevelMax = 4

// LevelWithoutRise is the highest level that an old, unused default group takes without waiting for the server's other groups.
const LevelWithoutRise = 2

// LevelReload is the level at whose rise a layer reloads its fields (design/upgrades.md#levels).
const LevelReload = 3

// LevelUnknown applies where nothing shows the level in a server. Logs depend on it, so it never follows LevelMax.
const LevelUnknown = 3

// LevelHighShards is the level of the default group from which new shards can begin above the fencing tokens of a deleted
// set.
const LevelHighShards = 3

// LevelSeals is the level from which seals record the right state, and the sizes of results no longer decide what executes.
const LevelSeals = 4

// AwaitLevel is the advice of an error that a higher level would end.
const AwaitLevel = "`oarlock upgrade status` shows what the level waits for; if the group is held, run `oarlock upgrade release`"

// From level 2 on, a record of rules keeps the format of release 0.3.0, so that its clients can still handle backups. The
// level is packed into the version, at which its servers stop.
const (
	// LevelUnit is the factor of the level in a packed version. A program whose own versions reach it stays at level 1.
	LevelUnit = 1_000_000_000_000_000_000
	// ownItemPrefix begins the first item. Rules.Initial follows as one byte, and then the initial state, if any.
	ownItemPrefix = "\x00oarlock"
	// schemaItemPrefix begins every other item, which keeps the items sorted.
	schemaItemPrefix = "\x01"
)

// PackedVersion returns the number that stands for the level and the version in records and in RollbackState.
func (r Rules) PackedVersion() uint64 {
	if r.Level < 2 {
		return r.Version
	}
	return r.Level*LevelUnit + r.Version
}

// UnpackVersion returns the level and the version in a result of PackedVersion. Zero stands for a group that is not
// finalized. Numbers up to versionMax are the application's own versions, however large they are.
func UnpackVersion(packed, versionMax uint64) Rules {
	switch {
	case packed == 0:
		return LegacyRules()
	case packed < 2*LevelUnit || packed <= versionMax:
		return Rules{Level: 1, Version: packed}
	}
	return Rules{Level: packed / LevelUnit, Version: packed % LevelUnit}
}

// packedItems returns the items of the record of r.
func (r Rules) packedItems(initialState []byte) []string {
	if r.Level < 2 {
		return r.Schema
	}
	items := []string{ownItemPrefix + string([]byte{byte(r.Initial)}) + string(initialState)}
	for _, item := range r.Schema {
		items = append(items, schemaItemPrefix+item)
	}
	return r.withLimitsItem(items)
}

// unpackLevel takes the level out of rules that were read as level 1. It changes nothing unless they have both a packed
// version and oarlock's own item, because an application may use either.
func (c *cursor) unpackLevel(r *Rules) (initialState []byte) {
	unpacked, items := UnpackVersion(r.Version, 0), r.Schema
	if unpacked.Level < 2 || len(items) == 0 {
		return nil
	}
	own, found := strings.CutPrefix(items[0], ownItemPrefix)
	if !found || own == "" {
		return nil
	}
	r.Level, r.Version, r.Initial, r.Schema = unpacked.Level, unpacked.Version, Initial(own[0]), nil
	for _, item := range items[1:] {
		if c.unpackLimits(r, item) {
			continue
		}
		if item, found = strings.CutPrefix(item, schemaItemPrefix); !found {
			c.fail("an item of the schema lacks its prefix")
		}
		r.Schema = append(r.Schema, item)
	}
	return []byte(own[1:])
}
