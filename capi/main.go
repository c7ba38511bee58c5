// Package main is liboarlock, the implementation of bindings/c/include/oarlock.h. `make lib` builds it as a C library.
// Comments call the application that has loaded the library "the host".
//
// The public functions are written in C. They validate arguments, handles and struct sizes, do all waiting, keep each
// thread's last error, and fail in a forked child. They call the Go functions named oargo_*, which are not exported.
// Those functions turn a panic into a status, so that a bug does not end the host's process. Package internal/node
// runs the servers; this package only adapts it.
//
// # Files
//
//	thread.c, handle.c                     the state of the calling thread; the handle table
//	signals.c, background.go               signal masks; long operations on library threads
//	forks.c, forks.go                      the descriptors that a forked child closes
//	environment.c, environment.go          the environment of a host that has changed its process title or a variable
//	request.c, batch.c, submit.go          submitting proposals and queries
//	call.c, queue.c, deliver.go            pending calls and the delivery of their results
//	query.go, topics.c, topics.go          cancelling a server's queries; the topics of waiting queries
//	feed.c, feed.go                        feeds
//	admin.c, admin.go, membership.c        membership changes and leadership transfers
//	server.c, server.go, status.go         opening, starting, inspecting and closing servers
//	node.c, node.go, member_list.go        creating, joining and leaving a cluster; lists of members
//	port.c, port.go, profile.*             sharing the application's port; names and tags of members
//	group.c, group.go                      additional groups
//	kinds.c, kinds.go                      creating and releasing the state machines of shards
//	shards.c, shards.go                    a client's shard sets, and the clients of their shards
//	events.go, log.go                      events and log lines
//	client.c, client.go, backup.*          clients, backups and restores
//	operate.c, operate.go                  a client's calls for upgrades and state checks
//	machine.c, machine.go, push.go         state machines in push mode
//	copied_snapshot.go                     snapshots without snapshot_prepare
//	work.c, pull.go                        state machines in pull mode
//	features.go, durable.go                optional features of state machines
//	kv.c, kv.go, kv_machine.go             state machines on the library's key-value store
//	upgrade.go                             versions, schemas and admission
//	host_wrappers.go                       comparing replayed results; emptying a state machine for a repair
//	parts.*, database.go, network*.go      the host's database and network, and their checks
//	cluster.*, memory_cluster.go           in-memory clusters for tests
//	check.c, check*.go                     checks of state machines
//	failure.go                             Go errors as status codes
package main

/*
#cgo CFLAGS: -I${SRCDIR}/../bindings/c/include -D_GNU_SOURCE -std=gnu11 -O2 -Wall -Wextra
#cgo oarlockasan CFLAGS: -O1 -g -fsanitize=address -fno-omit-frame-pointer
#cgo oarlockasan LDFLAGS: -fsanitize=address
#include "internal.h"
*/
import "C"

func main() {} // A c-shared library must have this function, but it is never called.
