// Package replicacore lets simulators drive replicas directly, without a Server and without goroutines, clocks or I/O.
//
// Call Replica.Turn with the pending inputs. It returns a Work value containing messages and jobs. Send the messages,
// run each job in its queue (see Lane), and pass finished jobs to a later call to Turn. The same inputs always produce
// the same work.
//
// The types stand for unexported types in package server. To read about their fields and methods, run
// `go doc -u -all server.replica`, for example.
//
// This package is public only for oarlock's own use. Its existing API stays available, but will not grow.
package replicacore

import (
	"time"

	"github.com/oarlock/oarlock/server"
)

type (
	// Replica is one server's copy of a Raft group.
	Replica = server.Replica
	// Shared is the state that all replicas of one server share.
	Shared = server.Shared
	// Inputs collects the messages, requests and finished jobs for the next call to Replica.Turn.
	Inputs = server.Inputs
	// Fetched reports how much of a snapshot another server has fetched.
	Fetched = server.Fetched
	// Work lists the actions that the caller of Replica.Turn must perform.
	Work = server.Work
	// Job is work that may wait for a disk, the network or the state machine.
	Job = server.Job
	// Lane identifies one of a replica's job queues.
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
	// CaptureJob calls the state machine's Snapshot method.
	CaptureJob = server.CaptureJob
	// WriteJob writes the state captured by a CaptureJob to a snapshot file.
	WriteJob = server.WriteJob
	// CompactJob deletes old entries and snapshots.
	CompactJob = server.CompactJob
	// MeasureJob estimates the size of the log that was already on disk when the server started.
	MeasureJob = server.MeasureJob
	// FillJob reads entries from the log for a follower.
	FillJob = server.FillJob
	// FetchJob fetches a snapshot from another server.
	FetchJob = server.FetchJob
)

// The job queues of a replica. Jobs in the same queue run one at a time and in order, except in LaneFill.
const (
	LaneSave     = server.LaneSave
	LaneApply    = server.LaneApply
	LaneFill     = server.LaneFill
	LaneSnapshot = server.LaneSnapshot
	LaneFetch    = server.LaneFetch
)

// NewShared returns the shared state for the replicas of one server.
func NewShared(o server.Options) (*Shared, error) { return server.NewShared(o) }

// NewReplica loads a group from the log. now must come from the same clock as the times passed to Turn.
func NewReplica(s *Shared, g server.GroupOptions, now time.Duration) (*Replica, error) {
	return server.NewReplica(s, g, now)
}
