package remote

import "time"

// ReceiptsFromBytes is how much a client sends on a connection before it asks for receipts, by sending one. Less cannot
// delay a ping for long.
const ReceiptsFromBytes = 4 << 10

// SilenceLimit returns how long a server may be silent: the setting, or up to four times as long if round trips are
// that slow, as they are behind a full queue.
func SilenceLimit(setting, roundTrip time.Duration) time.Duration {
	return max(setting, 4*min(roundTrip, setting))
}
