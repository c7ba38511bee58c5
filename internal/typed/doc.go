// Package typed holds the part of oarlock.Model that depends on Go types: the MessagePack codec, the schema and the
// state hash. The reasons for its rules are in design/upgrades.md#models.
//
// A Codec describes the types of a model. A State is one replica's value of the state type, together with the
// schema that is active in its group. Shapes lets the C library recognize calls that a typed layer has admitted before.
//
// oarlock 0.2.0 passed all values to github.com/vmihailenco/msgpack/v5 v5.4.1, which the comments call "the library".
// Entries of a group that is not finalized must keep their results, so this package reproduces the library's output,
// its conversions and its error texts for them. Only types with their own encoding methods still reach the library.
package typed
