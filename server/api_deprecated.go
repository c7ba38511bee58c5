package server

import "time"

// Replica and Job are not aliases: package replicatest uses them, and apidiff compares types across packages by name.
// For the same reason, the unexported types behind the aliases, such as laneID and fetched, must keep their names.

// Replica is one server's copy of a Raft group.
//
// Deprecated: Use replicacore.Replica.
type Replica struct{ *replica }

// Shared is the state that all replicas of one server share.
//
// Deprecated: Use replicacore.Shared.
type Shared = shared

// Inputs collects the messages, requests and finished jobs for the next call to Replica.Turn.
//
// Deprecated: Use replicacore.Inputs.
type Inputs = inputs

// Fetched reports how much of a snapshot another server has fetched.
//
// Deprecated: Use replicacore.Fetched.
type Fetched = fetched

// Work lists the actions that the caller of Replica.Turn must perform.
//
// Deprecated: Use replicacore.Work.
type Work = work

// Job is work that may wait for a disk, the network or the state machine.
//
// Deprecated: Use replicacore.Job.
type Job jobMethods

// Lane identifies one of a replica's job queues.
//
// Deprecated: Use replicacore.Lane.
type Lane = laneID

// Bound limits the bytes in a queue.
//
// Deprecated: Use replicacore.Bound.
type Bound = bound

// SaveJob makes entries, term and vote durable.
//
// Deprecated: Use replicacore.SaveJob.
type SaveJob = saveJob

// ApplyJob executes committed entries.
//
// Deprecated: Use replicacore.ApplyJob.
type ApplyJob = applyJob

// QueryJob executes queries.
//
// Deprecated: Use replicacore.QueryJob.
type QueryJob = queryJob

// RestoreJob restores the state machine from a snapshot.
//
// Deprecated: Use replicacore.RestoreJob.
type RestoreJob = restoreJob

// CaptureJob calls the state machine's Snapshot method.
//
// Deprecated: Use replicacore.CaptureJob.
type CaptureJob = captureJob

// WriteJob writes the state captured by a CaptureJob to a snapshot file.
//
// Deprecated: Use replicacore.WriteJob.
type WriteJob = writeJob

// CompactJob deletes old entries and snapshots.
//
// Deprecated: Use replicacore.CompactJob.
type CompactJob = compactJob

// MeasureJob estimates the size of the log that was already on disk when the server started.
//
// Deprecated: Use replicacore.MeasureJob.
type MeasureJob = measureJob

// FillJob reads entries from the log for a follower.
//
// Deprecated: Use replicacore.FillJob.
type FillJob = fillJob

// FetchJob fetches a snapshot from another server.
//
// Deprecated: Use replicacore.FetchJob.
type FetchJob = fetchJob

// The job queues of a replica.
//
// Deprecated: Use the constants of package replicacore.
const (
	LaneSave     Lane = queueSave
	LaneApply    Lane = queueApply
	LaneFill     Lane = queueFill
	LaneSnapshot Lane = queueSnapshot
	LaneFetch    Lane = queueFetch
)

// NewShared returns the shared state for the replicas of one server.
//
// Deprecated: Use replicacore.NewShared.
func NewShared(o Options) (*Shared, error) { return newShared(o) }

// NewReplica loads a group from the log.
//
// Deprecated: Use replicacore.NewReplica.
func NewReplica(s *Shared, g GroupOptions, now time.Duration) (*Replica, error) {
	r, err := newReplica(s, g, now)
	if err != nil {
		return nil, err
	}
	return &Replica{r}, nil
}

// ErrSetBack is the former name of ErrRollback.
//
// Deprecated: Use ErrRollback.
var ErrSetBack = ErrRollback

// ErrChangeGivenUp is the former name of ErrChangeAborted.
//
// Deprecated: Use ErrChangeAborted.
var ErrChangeGivenUp = ErrChangeAborted

// EventTrouble is the former name of EventProblem.
//
// Deprecated: Use EventProblem.
const EventTrouble = EventProblem

// EventChangeGivenUp is the former name of EventChangeAborted.
//
// Deprecated: Use EventChangeAborted.
const EventChangeGivenUp = EventChangeAborted

// EventSetBack is the former name of EventRollback.
//
// Deprecated: Use EventRollback.
const EventSetBack = EventRollback

// SetTrouble is the former name of SetProblem.
//
// Deprecated: Use SetProblem.
func (s *Server) SetTrouble(name string, problem error) { s.SetProblem(name, problem) }
