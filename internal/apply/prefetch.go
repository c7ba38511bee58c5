package apply

import "github.com/oarlock/oarlock/internal/system/prefetch"

// Prefetch asks the processor to load the memory that Execute will use for a small batch. Only the goroutine that calls
// Execute may call it.
func (a *Applier) Prefetch(batch *Batch) {
	prefetch.Value(a)
	prefetch.Start(batch.Blocks)
	prefetch.Start(batch.Waiters)
	prefetch.Value(a.sessions)
	prefetch.Start(a.pending)
	a.PrefetchRules()
	if len(batch.Blocks) > 0 {
		prefetch.Start(batch.Blocks[0].Block.Bytes())
	}
}

// PrefetchRules asks the processor to load what Rules returns. It is safe for concurrent use.
func (a *Applier) PrefetchRules() { prefetch.Value(a.rules.Load()) }

// PrefetchStatus asks the processor to load the fields that a replica reads in every turn. It is safe for concurrent use.
func (a *Applier) PrefetchStatus() {
	if a == nil {
		return // Without this comparison, the compiler checks for nil with a read, which waits for the memory.
	}
	prefetch.Value(&a.admitter)
	prefetch.Value(&a.durable)
	prefetch.Value(&a.rules)
	prefetch.Value(&a.lastMigration)
	prefetch.Value(&a.upload.lastRollback)
	prefetch.Value(&a.waiting.count)
	prefetch.Value(&a.publishedIndex)
}
