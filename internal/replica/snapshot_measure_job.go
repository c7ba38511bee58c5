package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// MeasureJob estimates the size of the log that was already on disk when the server started. It runs once: before the
// first snapshot after startup, as soon as the server has several groups, or at the start of a Durable that is ahead of the
// snapshot pointer.
type MeasureJob struct {
	jobResult
	log      persistentlog.PersistentLog
	group    raft.GroupID
	from, to raft.Index // the range of entries to measure: [from, to)
	optional bool       // no compaction waits for the result, so a failure is left to the next attempt
	marks    []logMark
	failedAt raft.Index // the last entry of the range that could not be read
}

// The job samples the log at measureSamples positions, and reads measureSampleBytes at each. It assumes that the
// entries between two samples have the same average size.
const (
	measureSamples     = 64
	measureSampleBytes = 16 << 10
)

// Lane implements Job.
func (j *MeasureJob) Lane() Lane { return LaneSnapshot }

// Step implements Job.
func (j *MeasureJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return "measure the log" }, &j.err)
	piece := max(1, (j.to-j.from)/measureSamples)
	var bytes int64
	for next := j.to; next > j.from; {
		first := max(j.from, next-min(next, piece))
		blocks, err := j.log.Blocks(j.group, first, next, measureSampleBytes)
		if errors.Is(err, persistentlog.ErrCompacted) || errors.Is(err, persistentlog.ErrUnavailable) {
			break // the log was compacted or replaced by a snapshot meanwhile
		}
		if err != nil {
			j.err = fmt.Errorf("cannot measure the log size from entry %d: %w", first, err)
			j.failedAt = next - 1
			break
		}
		var read, entries int64
		for _, b := range blocks {
			read, entries = read+int64(b.Size()), entries+int64(b.Next()-b.First())
		}
		bytes += read * int64(next-first) / entries
		j.marks = append(j.marks, logMark{index: first, bytes: -bytes})
		next = first
	}
	slices.Reverse(j.marks)
	return done
}

func (j *MeasureJob) finish(r *Replica, _ time.Duration) {
	if r.stopErr == nil {
		r.retention.finishMeasure(j)
	}
}

// measureLog starts a MeasureJob for the entries of earlier process runs. Later calls do nothing.
func (l *logRetention) measureLog() { l.startMeasureJob(false) }

func (l *logRetention) startMeasureJob(optional bool) {
	r, sizes := l.r, &l.sizes
	if sizes.unmeasuredFrom < sizes.unmeasuredTo {
		r.addJob(&MeasureJob{log: r.shared.options.Log, group: r.group.ID, from: sizes.unmeasuredFrom, to: sizes.unmeasuredTo, optional: optional})
	}
	sizes.unmeasuredFrom, sizes.unmeasuredTo = 0, 0
}

// countEarlierRuns has the entries from the snapshot pointer through index added to logBytes. A Durable does not execute
// them again, so a server that restarts often would otherwise never compact its log.
func (s *snapshotter) countEarlierRuns(index raft.Index) {
	if index <= s.newestIndex {
		return
	}
	s.uncountedThrough = index
	if !s.r.shared.logBudget.several.Load() { // With several groups, the log budget starts the same job in this turn.
		s.r.retention.startMeasureJob(true)
	}
}

// noteMeasured completes countEarlierRuns, unless a snapshot has covered those entries meanwhile.
func (s *snapshotter) noteMeasured(j *MeasureJob) {
	if s.uncountedThrough > s.newestIndex {
		s.logBytes += j.bytesBefore(s.uncountedThrough+1) - j.bytesBefore(s.newestIndex+1)
	}
	s.uncountedThrough = 0
}

// bytesBefore returns the size of the log below an index, relative to the end of the measured range like logMark.bytes.
func (j *MeasureJob) bytesBefore(index raft.Index) int64 {
	next := logMark{index: j.to}
	for _, m := range slices.Backward(j.marks) {
		if m.index <= index {
			share := float64(min(index, next.index)-m.index) / float64(next.index-m.index)
			return m.bytes + int64(share*float64(next.bytes-m.bytes))
		}
		next = m
	}
	return next.bytes
}

// afterMeasuring calls then in a later turn, once the size of the whole log is known.
func (l *logRetention) afterMeasuring(then func(time.Duration, *funcJob)) {
	l.measureLog()
	l.r.addJob(&funcJob{what: "wait for the size of the log", lane: LaneSnapshot, smallWrite: true, run: func() error { return nil }, then: then})
}

func (l *logRetention) finishMeasure(j *MeasureJob) {
	l.r.snapshots.noteMeasured(j)
	switch {
	case j.err != nil && j.optional: // A start must not stop for old entries that it does not need.
		l.sizes.unmeasuredFrom, l.sizes.unmeasuredTo = j.from, j.to
		return
	case errors.Is(j.err, persistentlog.ErrDamaged) && l.r.shared.logBudget.several.Load():
		// Report the damage, but keep running. Every group's log is measured at startup, and damage to old entries that
		// nobody needs must not stop all groups.
		l.r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the server removes damaged entries as soon as its snapshots cover them: %w", j.err)})
		l.unreadable.CompareAndSwap(0, uint64(j.failedAt))
	case j.err != nil:
		l.r.failRead(j.err)
		return
	}
	l.sizes.marks = append(j.marks, l.sizes.marks...)
}
