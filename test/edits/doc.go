// Package edits tests that new releases of an application keep its past. It generates a series of programs, each an edit
// of the one before, and rolls them out on a cluster under faults. A plain value, which never restarts, executes the same
// calls.
//
// After an edit that docs/go/models.md allows, every replica must equal the plain value, and no server may list a problem. After
// any other edit, a replica must either equal the plain value or name the cause.
//
// In some series, all fields are in the rows of a table: behind pointers, or in generated protobuf messages.
//
// While a new field is not active, a note must name it if commands write to it. Otherwise reads must not copy the state.
//
// A release that adds a table, and writes to it before it is active, must end with every acknowledged command, at the latest
// after going back. The same holds for the work of timers. A new command must succeed as soon as the last server is ready.
//
// A release that changes a result or moves a write, without a version, must stop each server that differs from a seal. Only an
// operator may undo a sealed command, and going back must recover every acknowledged one. A correct release must stop no replica,
// and wait for no operator.
//
// Releases that turn atomic commands on or off must switch at one entry. Adding or removing an index must change no result.
package edits
