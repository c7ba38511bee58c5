package wire

// EarlyWriteCause is how the messages of KindEarlyWrites describe those writes.
const EarlyWriteCause = "to a table that is not active yet"

// EarlyWriteCure tells a programmer how to avoid early writes.
const EarlyWriteCure = "write to a new table only in a new version, or while it is active (Active() in Go)"
