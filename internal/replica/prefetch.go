package replica

import "github.com/oarlock/oarlock/internal/system/prefetch"

// A turn touches about 200 cache lines of its group. With a thousand busy groups, they have left the processor's cache
// since the previous turn, and loading them one by one takes several times as long as the work itself. So a server with
// several groups prefetches them together (design/server.md#fast-paths). This file affects only performance.

// prefetchTurn prefetches the memory that the replica and its inputs point to. Each step follows pointers in the memory
// that the previous step has prefetched.
func (r *Replica) prefetchTurn(in *Inputs) {
	prefetch.Start(in.Finished)
	prefetch.Start(r.membership.Voters)
	r.applier.PrefetchRules()
	r.prefetchForJobs()
	r.prefetchForRequests(in)
	for _, j := range in.Finished[:min(len(in.Finished), prefetchedInputsMax)] {
		switch j := j.(type) {
		case *ApplyJob:
			prefetch.Value(j)
		case *SaveJob:
			prefetch.Value(j)
		}
	}
}

func (r *Replica) prefetchForJobs() {
	prefetch.Value(r.quiet.seat)
	prefetch.Start(r.saves.pending)
	prefetch.Start(r.saves.heldSends)
	prefetch.Start(r.execution.jobs)
	prefetch.Start(r.execution.freeJobs)
}

func (r *Replica) prefetchForRequests(in *Inputs) {
	r.prefetchBuffers()
	prefetch.Start(in.proposals)
	for i := range in.Messages[:min(len(in.Messages), prefetchedInputsMax)] {
		prefetch.Value(&in.Messages[i])
	}
	r.node.Warm()

	for _, own := range r.checks.own {
		prefetch.Value(&own.dispatched)
	}
	for _, round := range r.checkLeader.rounds {
		prefetch.Value(round)
	}
	for _, j := range r.execution.freeJobs {
		prefetch.Value(j)
	}
}

// prefetchedInputsMax limits the inputs of one kind that are prefetched. The processor loads further ones by itself.
const prefetchedInputsMax = 4

func (r *Replica) prefetchBuffers() {
	prefetch.Value(r.identity.record)
	prefetch.Start(r.identity.peers)
	prefetch.String(r.identity.encoded)
	prefetch.Start(r.upgrades.peers)
	prefetch.Start(r.tail.Blocks())
	prefetch.End(r.tail.Blocks())
	prefetch.Start(r.work.Jobs)
	prefetch.Start(r.checks.own)
	prefetch.Start(r.checkLeader.rounds)
	prefetch.Start(r.retention.sizes.marks)
	prefetch.End(r.retention.sizes.marks)
	prefetch.Start(r.inflight.waiters)
	prefetch.Start(r.inflight.newWaiters)
	prefetch.Start(r.inflight.blocks)
	prefetch.Start(r.proposals.builtBlocks)
}
