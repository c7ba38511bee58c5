package pebblelog

import "github.com/cockroachdb/pebble/v2"

// diskFormat is the Pebble format version of a store. It is pinned because the application chooses the version of
// Pebble: upgrading Pebble alone must not convert a store, or the previous build of the application could no longer
// open it. docs/format.md describes how to raise the version.
const diskFormat = pebble.FormatValueSeparation
