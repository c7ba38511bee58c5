// Package server runs a server of a cluster in an application: it replicates the application's state machines with Raft,
// stores their logs, and answers calls and clients. Most applications use package oarlock instead.
//
// # A server of one group
//
//	s, err := server.Open(server.Options{
//		Log: log, Snapshots: snapshots, Transport: transport,
//		Group: server.GroupOptions{ID: raft.DefaultGroup, StateMachine: machine, Founders: founders},
//	})
//	result, err := s.Propose(ctx, raft.DefaultGroup, command)
//	switch {
//	case err == nil:                          // executed; result is that of the state machine
//	case errors.Is(err, server.ErrUnknown):   // may have been executed, or may be later
//	default:                                  // not executed, and never will be
//	}
//
// # Where to begin
//
// Start a server with [Open] and [Options], call the methods of [Server], and watch it with [Status] and [Event].
// Names that are marked as deprecated are for simulators, which use package replicacore.
//
// # Failures
//
// A replica is the copy of one group on one server.
// Replicas never wait for the disk, the network or a state machine. If a save fails, all replicas of the
// store stop. If a state machine panics, its replica stops. The process continues.
package server
