package wire

// EarlyWriteCause is part of CheckStatus.ReplayDiffers if the program has refused early writes. A backup looks for it,
// also in the status of the previous release, so it must not change.
const EarlyWriteCause = "to a table that is not active yet"
