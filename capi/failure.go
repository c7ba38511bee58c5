package main

/*
#include "bridge.h"
*/
import "C"

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"runtime/debug"
	"syscall"
	"unsafe"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// These errors occur only in the C interface.
var (
	errPanic         = errors.New("internal library error")
	errCancelled     = errors.New("cancelled by the caller")
	errWrongState    = errors.New("not allowed in this state")
	errPending       = errors.New("still in progress")
	errArgument      = errors.New("invalid argument")
	errNoMemory      = errors.New("out of memory")
	errTimeout       = errors.New("timeout")
	errUnknownServer = errors.New("there is no such server")
	errSnapshot      = errors.New("the state machine failed to take a snapshot")
)

// unknownServerError marks an error about a server id that does not exist. It maps to OAR_ERR_NOT_FOUND, like a missing
// file.
type unknownServerError struct{ error }

// Is reports whether target is errUnknownServer.
func (unknownServerError) Is(target error) bool { return target == errUnknownServer }

type statusMapping struct {
	err    error
	status C.oar_status
}

// statuses maps errors to status codes. The first match wins. ErrUnknown comes first, because no other status may hide
// that a command might have been executed.
var statuses = []statusMapping{
	{server.ErrUnknown, C.OAR_ERR_UNKNOWN},
	{errPending, C.OAR_ERR_PENDING},
	{client.ErrNoShards, C.OAR_ERR_NO_SHARDS},
	{client.ErrShardsExist, C.OAR_ERR_SHARDS_EXIST},
	{client.ErrPlacement, C.OAR_ERR_PLACEMENT},
	{server.ErrRejected, C.OAR_ERR_REJECTED},
	{server.ErrNotSent, C.OAR_ERR_NOT_SENT},
	{errTimeout, C.OAR_ERR_TIMEOUT},
	{server.ErrStuck, C.OAR_ERR_TIMEOUT},
	{client.ErrStuck, C.OAR_ERR_TIMEOUT},
	{errWrongState, C.OAR_ERR_ORDER},
	{errPanic, C.OAR_ERR_INTERNAL},
	{errArgument, C.OAR_ERR_ARGUMENT},
	{client.ErrSeveralGroups, C.OAR_ERR_ARGUMENT},
	{health.ErrTimeout, C.OAR_ERR_TIMEOUT},
	{health.ErrRefused, C.OAR_ERR_REFUSED},
	{node.ErrRemoved, C.OAR_ERR_REFUSED},
	{node.ErrMemberExists, C.OAR_ERR_MEMBER_EXISTS},
	{node.ErrClusterExists, C.OAR_ERR_MEMBER_EXISTS},
	{server.ErrNotLeader, C.OAR_ERR_NOT_LEADER},
	{server.ErrNoLeader, C.OAR_ERR_NO_LEADER},
	{server.ErrDiskFull, C.OAR_ERR_DISK_FULL},
	{server.ErrTooManyWaiters, C.OAR_ERR_TOO_MANY_WAITERS},
	{feed.ErrGone, C.OAR_ERR_FEED_GONE},
	{feed.ErrAhead, C.OAR_ERR_FEED_AHEAD},
	{errNoMemory, C.OAR_ERR_NO_MEMORY},
	{server.ErrBusy, C.OAR_ERR_BUSY},
	{server.ErrBehind, C.OAR_ERR_BEHIND},
	{server.ErrSnapshot, C.OAR_ERR_SNAPSHOT},
	{server.ErrChangeImpossible, C.OAR_ERR_CHANGE_IMPOSSIBLE},
	{server.ErrChangeOpen, C.OAR_ERR_CHANGE_OPEN},
	{server.ErrChangeMoved, C.OAR_ERR_CHANGE_MOVED},
	{server.ErrChangeUnsafe, C.OAR_ERR_CHANGE_UNSAFE},
	{server.ErrChangeAborted, C.OAR_ERR_CHANGE_GIVEN_UP},
	{server.ErrTransferTarget, C.OAR_ERR_TRANSFER_TARGET},
	{server.ErrTransferOpen, C.OAR_ERR_TRANSFER_OPEN},
	{server.ErrTransferFailed, C.OAR_ERR_TRANSFER_FAILED},
	{server.ErrUpgrade, C.OAR_ERR_UPGRADE},
	{server.ErrFenced, C.OAR_ERR_FENCED},
	{server.ErrNotReady, C.OAR_ERR_NOT_READY},
	{server.ErrNoGroup, C.OAR_ERR_NO_GROUP},
	{server.ErrSessionExpired, C.OAR_ERR_SESSION_EXPIRED},
	{server.ErrHistoryLost, C.OAR_ERR_SESSION_EXPIRED},
	{server.ErrSequence, C.OAR_ERR_SEQUENCE},
	{server.ErrClosed, C.OAR_ERR_CLOSED},
	{server.ErrTooLarge, C.OAR_ERR_TOO_LARGE},
	{server.ErrMalformed, C.OAR_ERR_MALFORMED},
	{server.ErrDenied, C.OAR_ERR_DENIED},
	{server.ErrVersion, C.OAR_ERR_VERSION},
	{server.ErrCluster, C.OAR_ERR_CLUSTER},
	{server.ErrResultTooLarge, C.OAR_ERR_RESULT_TOO_LARGE},
	{server.ErrQuery, C.OAR_ERR_QUERY},
	{persistentlog.ErrNotFormatted, C.OAR_ERR_NOT_FORMATTED},
	{persistentlog.ErrFormatted, C.OAR_ERR_FORMATTED},
	{persistentlog.ErrInUse, C.OAR_ERR_IN_USE},
	{persistentlog.ErrDamaged, C.OAR_ERR_DAMAGED},
	{backup.ErrDamaged, C.OAR_ERR_DAMAGED},
	{persistentlog.ErrFormatVersion, C.OAR_ERR_FORMAT_VERSION},
	{backup.ErrVersion, C.OAR_ERR_FORMAT_VERSION},
	{persistentlog.ErrFenced, C.OAR_ERR_STORAGE},
	{errDatabase, C.OAR_ERR_STORAGE},
	{errListen, C.OAR_ERR_ADDRESS},
	{fs.ErrNotExist, C.OAR_ERR_NOT_FOUND},
	{errUnknownServer, C.OAR_ERR_NOT_FOUND},
	{fs.ErrExist, C.OAR_ERR_EXISTS},
	{syscall.EADDRINUSE, C.OAR_ERR_ADDRESS},
	{syscall.EADDRNOTAVAIL, C.OAR_ERR_ADDRESS},
	{errNoSnapshots, C.OAR_ERR_UNSUPPORTED},
	{errSnapshot, C.OAR_ERR_SNAPSHOT},
	{errCheckFailed, C.OAR_ERR_CHECK_FAILED},
	{errCancelled, C.OAR_ERR_CANCELLED},
	{errGenerator, C.OAR_ERR_STATE_MACHINE},
}

// causes maps errors to the `cause` field, which explains an unknown outcome, an ended wait or a stopped replica. The
// first match wins.
var causes = []statusMapping{
	{errCancelled, C.OAR_ERR_CANCELLED},
	{context.DeadlineExceeded, C.OAR_ERR_TIMEOUT},
	{errPanic, C.OAR_ERR_INTERNAL},
	{persistentlog.ErrDamaged, C.OAR_ERR_DAMAGED},
	{persistentlog.ErrFenced, C.OAR_ERR_STORAGE},
	{errDatabase, C.OAR_ERR_STORAGE},
	{server.ErrClosed, C.OAR_ERR_CLOSED},
	{server.ErrFenced, C.OAR_ERR_FENCED},
	{server.ErrNotLeader, C.OAR_ERR_NOT_LEADER},
	{server.ErrNoLeader, C.OAR_ERR_NO_LEADER},
	{server.ErrDiskFull, C.OAR_ERR_DISK_FULL},
	{server.ErrBusy, C.OAR_ERR_BUSY},
	{server.ErrSessionExpired, C.OAR_ERR_SESSION_EXPIRED},
	{server.ErrSequence, C.OAR_ERR_SEQUENCE},
	{server.ErrChangeImpossible, C.OAR_ERR_CHANGE_IMPOSSIBLE},
	{server.ErrChangeOpen, C.OAR_ERR_CHANGE_OPEN},
	{server.ErrChangeMoved, C.OAR_ERR_CHANGE_MOVED},
	{server.ErrChangeUnsafe, C.OAR_ERR_CHANGE_UNSAFE},
	{server.ErrTransferTarget, C.OAR_ERR_TRANSFER_TARGET},
	{server.ErrTransferOpen, C.OAR_ERR_TRANSFER_OPEN},
}

func firstMatch(list []statusMapping, err error, otherwise C.oar_status) C.oar_status {
	for _, k := range list {
		if errors.Is(err, k.err) {
			return k.status
		}
	}
	return otherwise
}

// failure is a Go error in the form in which C receives it.
type failure struct {
	status, cause C.oar_status
	text          string
	leader        raft.ServerID
	address       string
	errno         syscall.Errno
	index         raft.Index // the log index that the failed query or command reflects, if any
}

// newFailure classifies err. If err matches no known error, the status is `otherwise`.
func newFailure(err error, otherwise C.oar_status) failure {
	f := failure{text: err.Error()}
	var broken *statemachine.Broken
	var bad *config.Error
	f.status = firstMatch(statuses, err, 0)
	errors.As(err, &f.errno) // errno stays 0 if err contains none
	switch {
	case f.status != 0:
	case errors.As(err, &broken):
		f.status = C.OAR_ERR_STATE_MACHINE
	case errors.As(err, &bad):
		f.status = C.OAR_ERR_CONFIG
	case f.errno != 0:
		f.status = C.OAR_ERR_IO
	default:
		f.status = otherwise
	}
	f.cause = f.status
	switch f.status {
	case C.OAR_ERR_UNKNOWN, C.OAR_ERR_NOT_SENT, C.OAR_ERR_FENCED, C.OAR_ERR_PENDING:
		if errors.As(err, &broken) {
			f.cause = C.OAR_ERR_STATE_MACHINE
		} else {
			f.cause = firstMatch(causes, err, f.status)
		}
	}
	// Report OAR_ERR_CLOSED rather than a state machine failure. Closing a server fails the work items that the application
	// has not fetched yet.
	if errors.Is(err, server.ErrClosed) {
		switch f.status {
		case C.OAR_ERR_FENCED, C.OAR_ERR_STATE_MACHINE:
			f.status, f.cause = C.OAR_ERR_CLOSED, C.OAR_ERR_CLOSED
		case C.OAR_ERR_UNKNOWN, C.OAR_ERR_NOT_SENT, C.OAR_ERR_PENDING:
			if f.cause != C.OAR_ERR_TIMEOUT { // Keep a timeout: then only an earlier attempt has met a closed server.
				f.cause = C.OAR_ERR_CLOSED
			}
		}
	}
	if other, ok := errors.AsType[*server.NotLeaderError](err); ok {
		f.leader, f.address = other.Leader, other.Address
	}
	return f
}

// withClientAddress replaces the leader's peer address with its client address, if addresses contains one.
func (f failure) withClientAddress(addresses map[raft.ServerID]string) failure {
	if a := addresses[f.leader]; a != "" {
		f.address = a
	}
	return f
}

func borrowString(s string) (*C.char, C.size_t) {
	return (*C.char)(unsafe.Pointer(unsafe.StringData(s))), C.size_t(len(s))
}

// setLastError stores f as the last failure of the current thread, and returns its status.
func (f failure) setLastError() C.oar_status {
	text, n := borrowString(f.text)
	address, m := borrowString(f.address)
	return C.oar_go_failed(f.status, f.cause, text, n, C.uint64_t(f.leader), address, m, C.int32_t(f.errno))
}

// fail stores err as the last failure of the current thread, and returns its status. It returns OAR_OK if err is nil.
func fail(err error, otherwise C.oar_status) C.oar_status {
	if err == nil {
		return C.OAR_OK
	}
	return newFailure(err, otherwise).setLastError()
}

// failCall completes a call with a failure.
func failCall(call *C.struct_oar_call_object, f failure) {
	text, n := borrowString(f.text)
	address, m := borrowString(f.address)
	C.oar_go_call_fail(call, f.status, f.cause, text, n, C.uint64_t(f.leader), address, m, C.int32_t(f.errno), C.uint64_t(f.index))
}

// recoverAsStatus turns a panic into OAR_ERR_INTERNAL. Every function that C calls defers it, so that a panic cannot end
// the application's process.
func recoverAsStatus(status *C.oar_status) {
	if r := recover(); r != nil {
		*status = fail(panicError(r), C.OAR_ERR_INTERNAL)
	}
}

func panicError(r any) error { return fmt.Errorf("%w: %v\n%s", errPanic, r, debug.Stack()) }
