// Package replicacore runs replicas without a Server: without goroutines, clock or I/O. It is for simulators.
//
// Call Turn of a Replica with everything that has arrived. Send the messages of the Work that it returns, run its jobs
// in their lanes, and pass finished jobs to a later turn. The same inputs always give the same work.
//
// The types are aliases. `go doc server.Replica`, for example, lists the methods.
package replicacore

import (
	"time"

	"github.com/oarlock/oarlock/server"
)

type (
	// Replica is the copy of one group on one server.
	Replica = server.Replica
	// Shared is the state that all replicas of one server share.
	Shared = server.Shared
	// Inputs is everything that arrived for a replica since its last turn.
	Inputs = server.Inputs
	// Fetched reports how much of a snapshot another server has fetched.
	Fetched = server.Fetched
	// Work is what the caller of Turn must do.
	Work = server.Work
	// Job is work that may wait for a disk, the network or the state machine.
	Job = server.Job
	// Lane is a queue of jobs of one replica.
	Lane = server.Lane
	// Bound limits the bytes in a queue.
	Bound = server.Bound
	// SaveJob makes entries, term and vote durable.
	SaveJob = server.SaveJob
	// ApplyJob executes committed entries.
	ApplyJob = server.ApplyJob
	// QueryJob executes queries.
	QueryJob = server.QueryJob
	// RestoreJob restores the state machine from a snapshot.
	RestoreJob = server.RestoreJob
	// CaptureJob calls Snapshot of the state machine.
	CaptureJob = server.CaptureJob
	// WriteJob writes a captured state to a file.
	WriteJob = server.WriteJob
	// CompactJob deletes old entries and snapshots.
	CompactJob = server.CompactJob
	// MeasureJob measures the log that earlier runs have written.
	MeasureJob = server.MeasureJob
	// FillJob reads entries from the log for a follower.
	FillJob = server.FillJob
	// FetchJob fetches a snapshot from another server.
	FetchJob = server.FetchJob
)

// The lanes. Jobs of a lane run one at a time and in order, except in LaneFill.
const (
	LaneSave     = server.LaneSave
	LaneApply    = server.LaneApply
	LaneFill     = server.LaneFill
	LaneSnapshot = server.LaneSnapshot
	LaneFetch    = server.LaneFetch
)

// NewShared returns the shared state for the replicas of one server.
func NewShared(o server.Options) (*Shared, error) { return server.NewShared(o) }

// NewReplica loads a group from the log. now is the current time of the clock that is also used for Turn.
func NewReplica(s *Shared, g server.GroupOptions, now time.Duration) (*Replica, error) {
	return server.NewReplica(s, g, now)
}
