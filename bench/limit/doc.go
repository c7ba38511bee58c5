// Package limit is the benchmark's baseline: it shows the minimum cost of replication on a machine. A primary sends
// batches of commands to two backups over loopback TCP. Each of the three stores a batch with at most one fdatasync,
// and the batch is applied once two have stored it. There are no elections, terms, repair or restart, so the package is
// useful only for comparison.
//
// It is fast because it pools requests and their completion channels, takes the whole queue as one batch, encodes each
// entry once, and reuses a preallocated file. The primary sends a batch before syncing it. The goroutine that completes
// the majority also applies the batch and wakes the clients, which saves a goroutine switch.
package limit
