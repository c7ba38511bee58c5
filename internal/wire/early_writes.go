package wire

// EarlyWriteCause is part of CheckStatus.ReplayDiffers if the program has refused early writes. A backup looks for it,
// also in the status of the previous release, so it must not change.
const EarlyWriteCause = "to a table that is not active yet"

// EarlyWriteCure tells a programmer how to avoid early writes.
const EarlyWriteCure = "write to a new table only in a new version, or while it is active (Active() in Go)"
