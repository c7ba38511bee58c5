package oarlock

import "github.com/oarlock/oarlock/internal/typed"

// A Clock gives the queries of a model the cluster time, for example to hide expired rows. Embed it in the state. It is in no
// snapshot and in no schema, so any release can add or remove it.
type Clock typed.Clock

// Now returns the cluster time of the last executed entry, in nanoseconds. In a command, a timer's function or a migration,
// that is Entry.Time. An idle group appends no entries, so set a timer for a moment that queries must see.
//
// If another state machine wraps the model's, Now is the time of the last command or timer, and 0 after a restore.
func (c Clock) Now() int64 { return typed.Clock(c).Now() }
