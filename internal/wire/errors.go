package wire

import (
	"errors"
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/raft"
)

// The errors that a server and a client share. Packages server and client export these same values under the same names,
// so that errors.Is works the same for local and remote calls.
//
// If a proposal fails, check errors.Is(err, ErrUnknown) first. If it matches, the command may have been applied, or may
// be applied later. This holds even if the error also matches a cause, such as ErrFenced. For other errors, ClassOf
// reports whether the command was applied.
var (
	// ErrUnknown: the command may have been applied, or may yet be. Only a retry in the same session with the same
	// sequence number can find out.
	ErrUnknown = errors.New("oarlock: outcome unknown")

	// ErrNotLeader: this server is not the group's leader. NotLeaderError identifies the leader, if it is known.
	ErrNotLeader = errors.New("oarlock: not the leader")
	// ErrNoLeader: the group has no known leader. Try again after an election timeout.
	ErrNoLeader = errors.New("oarlock: no leader")
	// ErrBusy: a queue is full. Try again later, or send less. For a membership change, it can also mean that the
	// leader is not ready yet. The text then gives the reason, which normally clears within about an election timeout.
	ErrBusy = errors.New("oarlock: busy")
	// ErrClosed: the server or the client was closed.
	ErrClosed = errors.New("oarlock: closed")
	// ErrFenced: this server's replica has stopped after a failure; the text says why. The other servers keep running.
	ErrFenced = errors.New("oarlock: replica stopped")
	// ErrNotReady: the group is not bootstrapped yet, because some initial members have not responded. The text lists
	// them.
	ErrNotReady = errors.New("oarlock: not bootstrapped yet")
	// ErrNoGroup: the server holds no replica of that group.
	ErrNoGroup = errors.New("oarlock: no such group")
	// ErrSessionExpired: the session was closed, was unused for too long, or was evicted to make room for newer ones.
	// Open a new session.
	ErrSessionExpired = errors.New("oarlock: session expired")
	// ErrSequence: the sequence number is below the session's floor or too far above it (SequenceWindow).
	ErrSequence = errors.New("oarlock: sequence number outside the session's window")

	// ErrBehind: the server did not apply the entries that the query requires in time, or cannot do so because its disk
	// is full or its state machine is far behind. The text gives the cause. Try another server.
	ErrBehind = errors.New("oarlock: this server is behind")

	// ErrDiskFull: fewer than a majority of the voters have disk space for new commands. The command was not applied.
	// Reads still work, and writes resume once there is space. The text says how much to free, and where.
	ErrDiskFull = errors.New("oarlock: disks are full")

	// ErrBackup: the server cannot start or continue a backup; the text says why. Try another server.
	ErrBackup = errors.New("oarlock: no backup")

	// ErrSnapshot: the server could not take a snapshot; the text says why. The server keeps running.
	ErrSnapshot = errors.New("oarlock: no snapshot was taken")

	// ErrTooManyWaiters: the query would have to wait, but its connection or the server has too many waiting queries.
	ErrTooManyWaiters = errors.New("oarlock: too many waiting queries")

	// ErrNotSent: the caller's context ended, and the request had no effect: either it was never sent, or every attempt
	// was refused. The error also matches the context's error.
	ErrNotSent = errors.New("oarlock: not sent")

	// ErrChangeOpen: another change of the membership is under way. Ask again when it has ended, or cancel it.
	ErrChangeOpen = errors.New("oarlock: another membership change is in progress")
	// ErrChangeUnsafe: the change could make the group unavailable; the text says why. A forced change skips this
	// check, unless it replaces the leader's own store.
	ErrChangeUnsafe = errors.New("oarlock: the membership change could cost the group its majority")
	// ErrChangeAborted: the change was cancelled, or a new member did not catch up. The membership is unchanged.
	ErrChangeAborted = errors.New("oarlock: the membership change was given up")
	// ErrTransferOpen: leadership is already being transferred to a different server.
	ErrTransferOpen = errors.New("oarlock: another leadership transfer is in progress")
	// ErrTransferFailed: the chosen server did not take over in time. The current leader stays leader.
	ErrTransferFailed = errors.New("oarlock: the leadership transfer failed")

	// ErrTooLarge: the command or query exceeds the server's size limit, or the C library has undone a command whose value was too large.
	ErrTooLarge = errors.New("oarlock: command too large")
	// ErrMalformed: a request, frame or record has an invalid format.
	ErrMalformed = errors.New("oarlock: malformed")
	// ErrVersion: the two sides share no version of the protocol.
	ErrVersion = errors.New("oarlock: unsupported protocol version")
	// ErrCluster: the server does not belong to the cluster that the caller specified.
	ErrCluster = errors.New("oarlock: server belongs to a different cluster")

	// ErrHistoryLost: the group no longer has entries that this client has seen. The client remains usable, and later calls
	// use the group's current state.
	ErrHistoryLost = errors.New("oarlock: the cluster has lost acknowledged entries")

	// ErrDenied: the client lacks a permission that the request needs. The text names the permission.
	ErrDenied = errors.New("oarlock: permission denied")

	// ErrRollback: the group refused a step of the rollback to a backup; the text says why.
	ErrRollback = errors.New("oarlock: cannot set back")

	// ErrRejected: the state machine did not admit the command to the log; the text includes its reason.
	ErrRejected = errors.New("oarlock: command rejected")
	// ErrUpgrade: the group cannot be finalized, or its upgrade cannot be put on hold; the text says why.
	ErrUpgrade = errors.New("oarlock: cannot upgrade")

	// ErrChangeImpossible: the change cannot be applied to the current membership; the text says why.
	ErrChangeImpossible = errors.New("oarlock: impossible membership change")
	// ErrChangeMoved: the membership has changed since the caller read it. Read it again.
	ErrChangeMoved = errors.New("oarlock: the membership has changed")
	// ErrTransferTarget: the chosen server is not a voter or is unreachable. If no server was chosen, no other voter
	// can take over.
	ErrTransferTarget = errors.New("oarlock: the server cannot become leader")

	// ErrResultTooLarge: the command was applied, but its result exceeds the group's size limit. Every replica returns
	// this error for the command.
	ErrResultTooLarge = errors.New("oarlock: executed, but the result is too large")
	// ErrAnswerTooLarge: a query's result is too large. It has the code of ErrResultTooLarge, but nothing was applied.
	ErrAnswerTooLarge error = answerTooLarge{}
	// ErrQuery: the state machine answered the query with an error; the text includes that error's message.
	ErrQuery = errors.New("oarlock: query failed")
)

// ErrWitness means that a witness refuses a request that needs the state. It has no code, so it is always combined with an
// error that has one.
var ErrWitness = errors.New("this server is a witness, which runs no application; use another server")

// SequenceWindow limits a session's sequence numbers to the range [floor, floor + SequenceWindow). The floor is the
// lowest sequence number whose result the client still awaits. The limit lets the group keep every awaited result.
const SequenceWindow = 256

// Class groups errors by what they imply about the outcome of a proposal.
type Class uint8

const (
	// ClassUnknown: the command may have been applied, or may be applied later. Errors that this version does not know also
	// have this class.
	ClassUnknown Class = 0
	// ClassRefused: this attempt was not applied and never will be. A retry may succeed.
	ClassRefused Class = 1
	// ClassUsage: refused, and the same request will be refused again.
	ClassUsage Class = 2
	// ClassResult: the request was executed, and the error is its result. A retry returns the same error.
	ClassResult Class = 3
)

// String returns the class in one word.
func (c Class) String() string { return [...]string{"unknown", "refused", "usage", "result"}[c&3] }

// Code is an error's number on the wire. The first digit gives the class, so a reader can classify a code that it does
// not know: 1xx refused, 2xx unknown, 3xx usage, 4xx result. The meaning of a code never changes.
type Code uint16

// The codes of the errors above.
const (
	CodeNotLeader      Code = 101
	CodeNoLeader       Code = 102
	CodeBusy           Code = 103
	CodeClosed         Code = 104
	CodeFenced         Code = 105
	CodeNotReady       Code = 106
	CodeNoGroup        Code = 107
	CodeSessionExpired Code = 108
	CodeSequence       Code = 109
	CodeNotSent        Code = 110
	CodeChangeOpen     Code = 111
	CodeChangeUnsafe   Code = 112
	CodeChangeAborted  Code = 113
	CodeTransferOpen   Code = 114
	CodeTransferFailed Code = 115
	CodeBehind         Code = 116
	CodeDiskFull       Code = 117
	CodeBackup         Code = 118
	CodeSnapshot       Code = 119
	CodeTooManyWaiters Code = 120
	CodeUnknown        Code = 200
	CodeTooLarge       Code = 300
	CodeMalformed      Code = 301
	CodeVersion        Code = 302
	CodeCluster        Code = 303
	CodeChange         Code = 304
	CodeChangeMoved    Code = 305
	CodeTransferTarget Code = 306
	CodeDenied         Code = 307
	CodeRollback       Code = 308
	CodeRejected       Code = 309
	CodeUpgrade        Code = 310
	CodeHistoryLost    Code = 320
	CodeFeedGone       Code = 321
	CodeFeedAhead      Code = 322
	CodeResultTooLarge Code = 400
	CodeQuery          Code = 401
)

// sentinels maps errors to codes. If an error matches several entries, the first one wins, so ErrUnknown must stay
// first.
var sentinels = [...]struct {
	code Code
	err  error
}{
	{CodeUnknown, ErrUnknown},
	{CodeDenied, ErrDenied},
	{CodeRollback, ErrRollback},
	{CodeRejected, ErrRejected},
	{CodeUpgrade, ErrUpgrade},
	{CodeNotSent, ErrNotSent},
	{CodeNotLeader, ErrNotLeader},
	{CodeNoLeader, ErrNoLeader},
	{CodeDiskFull, ErrDiskFull},
	{CodeSnapshot, ErrSnapshot},
	{CodeTooManyWaiters, ErrTooManyWaiters},
	{CodeBusy, ErrBusy},
	{CodeBackup, ErrBackup},
	{CodeBehind, ErrBehind},
	{CodeFenced, ErrFenced},
	{CodeNotReady, ErrNotReady},
	{CodeNoGroup, ErrNoGroup},
	{CodeSessionExpired, ErrSessionExpired},
	{CodeSequence, ErrSequence},
	{CodeChangeOpen, ErrChangeOpen},
	{CodeChangeUnsafe, ErrChangeUnsafe},
	{CodeChangeAborted, ErrChangeAborted},
	{CodeTransferOpen, ErrTransferOpen},
	{CodeTransferFailed, ErrTransferFailed},
	{CodeChange, ErrChangeImpossible},
	{CodeChangeMoved, ErrChangeMoved},
	{CodeTransferTarget, ErrTransferTarget},
	{CodeClosed, ErrClosed},
	{CodeTooLarge, ErrTooLarge},
	{CodeMalformed, ErrMalformed},
	{CodeVersion, ErrVersion},
	{CodeCluster, ErrCluster},
	{CodeHistoryLost, ErrHistoryLost},
	{CodeFeedGone, feed.ErrGone},
	{CodeFeedAhead, feed.ErrAhead},
	{CodeResultTooLarge, ErrResultTooLarge},
	{CodeQuery, ErrQuery},
}

// Class returns the class of the code.
func (c Code) Class() Class {
	switch c / 100 {
	case 1:
		return ClassRefused
	case 3:
		return ClassUsage
	case 4:
		return ClassResult
	}
	return ClassUnknown
}

// Verdict reports whether c is the leader's decision on a membership change or leadership transfer. A retry, on any
// server, gets the same answer until the group's state changes.
func (c Code) Verdict() bool { return c >= CodeChangeOpen && c <= CodeTransferFailed }

// Outcome reports whether c means that a membership change or leadership transfer began and then failed. The other
// Verdict codes mean that it never began.
func (c Code) Outcome() bool { return c == CodeChangeAborted || c == CodeTransferFailed }

// Lasts reports whether the cause of a refusal persists until an operator fixes it, as with full disks. A client
// returns such an error instead of retrying.
func (c Code) Lasts() bool { return c == CodeDiskFull }

// CodeOf returns the code of the first of this package's errors that err matches. If none matches, it returns
// CodeUnknown, because the command may have been applied. CodeOf(nil) is 0.
func CodeOf(err error) Code {
	if err == nil {
		return 0
	}
	for _, s := range sentinels {
		if errors.Is(err, s.err) {
			return s.code
		}
	}
	return CodeUnknown
}

// ClassOf returns the class of err, which must not be nil. The class is ClassUnknown if err matches ErrUnknown, even
// together with another error, or if it matches none of this package's errors.
func ClassOf(err error) Class {
	if _, usage := errors.AsType[UsageError](err); usage && !errors.Is(err, ErrUnknown) {
		return ClassUsage
	}
	return CodeOf(err).Class()
}

// UsageError is an error of ClassUsage that has no code, because no server sends it.
type UsageError string

// Error returns the text.
func (e UsageError) Error() string { return string(e) }

type answerTooLarge struct{}

// Error returns the text.
func (answerTooLarge) Error() string { return "oarlock: the query's answer is too large" }

// Is reports whether target is ErrResultTooLarge.
func (answerTooLarge) Is(target error) bool { return target == ErrResultTooLarge }

// NotLeaderError matches ErrNotLeader, and identifies the leader if the server knows it.
type NotLeaderError struct {
	Leader  raft.ServerID // zero: unknown
	Address string        // the leader's client address if known, otherwise its peer address; empty: unknown
}

// Error names the leader, if one is known.
func (e *NotLeaderError) Error() string {
	switch {
	case e.Leader == 0:
		return ErrNotLeader.Error() + "; no other is known"
	case e.Address == "":
		return fmt.Sprintf("%s; server %d is leader, but its address is not known: record it with `oarlock member address`, or give it to the client", ErrNotLeader, e.Leader)
	}
	return fmt.Sprintf("%s; server %d at %s leads", ErrNotLeader, e.Leader, e.Address)
}

// Is reports whether target is ErrNotLeader.
func (e *NotLeaderError) Is(target error) bool { return target == ErrNotLeader }

// RemoteError is an error that came over a connection. With errors.Is, it matches this package's error for its Code.
type RemoteError struct {
	Code Code
	Text string
}

// Error returns the sender's error text, prefixed with the code's standard text if that is missing.
func (e *RemoteError) Error() string {
	s := e.sentinel()
	switch {
	case s == nil && e.Text == "":
		return fmt.Sprintf("oarlock: error %d", e.Code)
	case s == nil:
		return fmt.Sprintf("oarlock: error %d: %s", e.Code, e.Text)
	case e.Text == "":
		return s.Error()
	case strings.Contains(e.Text, s.Error()), e.Code == CodeResultTooLarge && strings.Contains(e.Text, ErrAnswerTooLarge.Error()):
		return e.Text
	}
	return s.Error() + ": " + e.Text
}

// Unwrap returns this package's error for the code. For an unknown code it returns an error chosen by class
// (ErrUnknown, ErrBusy or ErrMalformed), so that the caller can still decide whether to retry.
func (e *RemoteError) Unwrap() error {
	if s := e.sentinel(); s != nil {
		return s
	}
	switch e.Code.Class() {
	case ClassRefused:
		return ErrBusy
	case ClassUsage:
		return ErrMalformed
	}
	return ErrUnknown
}

func (e *RemoteError) sentinel() error {
	for _, s := range sentinels {
		if s.code == e.Code {
			return s.err
		}
	}
	return nil
}

// ErrStalled is the ErrBehind of a server that will not catch up by itself: its disk is full, or its state machine is
// stuck. It has the same text and code as ErrBehind, so only callers in the server's process can tell them apart.
var ErrStalled = fmt.Errorf("%w", ErrBehind)
