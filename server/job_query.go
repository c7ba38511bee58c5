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
	jobResult
	ctx        context.Context
	applier    *apply.Applier
	answering  func(begins bool) // Options.Answering for this group, or nil
	readIndex  raft.Index        // the entry that the queries must see
	queries    []query
	allQueries []query   // all queries, including completed ones; nil for a stale read
	bytes      int64     // the size of the queries
	limits     [2]*bound // the job releases bytes here itself, because no turn may follow

	started atomic.Bool // the job has left the apply queue
}

// Lane implements job.
func (j *queryJob) Lane() laneID { return queueApply }

// Step implements job.
func (j *queryJob) Step() (done bool) {
	done = true
	j.started.Store(true)
	if j.answering != nil {
		j.answering(true)
		defer j.answering(false)
	}
	defer j.releaseBytes()
	defer func() {
		if j.err != nil {
			j.Drop(j.err)
		}
	}()
	defer panics.Recover(func() string { return fmt.Sprintf("query after entry %d", j.applier.Applied()) }, &j.err)
	applied := j.applier.Applied()
	for len(j.queries) > 0 {
		if j.ctx.Err() != nil {
			j.err = context.Cause(j.ctx)
			return done
		}
		q := &j.queries[0]
		var result []byte
		var err error
		switch {
		case atomic.LoadUint32(&q.claimed) != 0: // the query was refused while it was queued
		case applied < j.readIndex:
			// A snapshot has replaced the entries up to the read index, and has not been restored yet.
			err = behindError(j.readIndex, applied)
		case !q.barrierOnly:
			result, err = j.applier.Query(q.query)
		}
		j.queries = j.queries[1:]
		if claimAnswer(&q.claimed) {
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
	defer j.releaseBytes()
	for i := range j.queries {
		if q := &j.queries[i]; claimAnswer(&q.claimed) {
			apply.FailCall(q.done, apply.StoppedError(why))
		}
	}
	j.queries = nil
}

func (j *queryJob) releaseBytes() {
	for _, b := range j.limits {
		b.add(-j.bytes)
	}
	j.bytes = 0
}

func (r *replica) finishQuery(j *queryJob) {
	if k := slices.Index(r.backlog.queries, j); k >= 0 {
		r.backlog.queries = slices.Delete(r.backlog.queries, k, k+1)
	}
	if r.stopErr != nil {
		return
	}
	if j.err != nil {
		r.fail(j.err)
		return
	}
	if j.allQueries != nil {
		clear(j.allQueries)
		r.recycleQueries(j.allQueries)
	}
}
