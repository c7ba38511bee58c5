package server

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/raft"
)

// queryJob runs queries against the state machine once their consistency requirements are met.
type queryJob struct {
	outcome
	ctx       context.Context
	a         *apply.Applier
	answering func(begins bool) // Options.Answering for this group, or nil
	index     raft.Index        // what they have to see
	queries   []query
	memory    []query   // to be used again
	bytes     int64     // what the queries count as until they are answered,
	counted   [2]*bound // and where: they are given back at once, because no turn need follow

	started atomic.Bool // the job has left the queue of the apply lane
}

// Lane implements job.
func (j *queryJob) Lane() laneID { return laneApply }

// Step implements job.
func (j *queryJob) Step() (done bool) {
	done = true
	j.started.Store(true)
	if j.answering != nil {
		j.answering(true)
		defer j.answering(false)
	}
	defer j.release()
	defer func() {
		if j.err != nil {
			j.Drop(j.err)
		}
	}()
	defer panics.Recover(func() string { return fmt.Sprintf("query after entry %d", j.a.Applied()) }, &j.err)
	applied := j.a.Applied()
	for len(j.queries) > 0 {
		if j.ctx.Err() != nil {
			j.err = context.Cause(j.ctx)
			return done
		}
		q := &j.queries[0]
		var result []byte
		var err error
		switch {
		case atomic.LoadUint32(&q.taken) != 0: // the query was refused while it was queued
		case applied < j.index:
			err = behind(j.index, applied) // a snapshot has taken the place of entries that were to be applied before, and is yet to be restored
		case !q.confirm:
			result, err = j.a.Query(q.query)
		}
		j.queries = j.queries[1:]
		if take(&q.taken) {
			apply.CompleteAt(q.done, applied, result, err)
		}
	}
	j.queries = nil
	return done
}

// Drop implements job.
func (j *queryJob) Drop(why error) {
	j.err = why
	j.started.Store(true)
	defer j.release()
	for i := range j.queries {
		if q := &j.queries[i]; take(&q.taken) {
			apply.FailCall(q.done, apply.StoppedError(why))
		}
	}
	j.queries = nil
}

func (j *queryJob) release() {
	for _, b := range j.counted {
		b.add(-j.bytes)
	}
	j.bytes = 0
}

func (r *replica) finishQuery(j *queryJob) {
	if k := slices.Index(r.readiness.queries, j); k >= 0 {
		r.readiness.queries = slices.Delete(r.readiness.queries, k, k+1)
	}
	if r.fence != nil {
		return
	}
	if j.err != nil {
		r.fail(j.err)
		return
	}
	if j.memory != nil {
		clear(j.memory)
		r.recycle(j.memory)
	}
}
