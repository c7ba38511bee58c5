// Package transporttest is a conformance suite for implementations of transport.Transport. It tests the documented
// behavior of that interface and of transport.Handler.
//
//	func TestMyTransport(t *testing.T) {
//		transporttest.Subtests(t, func() (transporttest.Network, error) { return newMyNetwork(), nil })
//	}
//
// The package does not import testing, so it can also be used outside of go test.
package transporttest

import (
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/oarlock/oarlock/transport"
)

// T receives the results of the checks. *testing.T implements it.
type T interface {
	Helper()
	Errorf(format string, args ...any)
}

// Network makes transports that can reach each other. It must not lose messages.
type Network interface {
	// Open returns a new transport for the server described by local, and the address at which other servers can reach
	// it. The transport must use that address as its Local.Address. The suite starts and closes the transport.
	//
	// The suite may reopen a closed server with a different run id, in which case the address may change. Two servers
	// with the same id but different stores may be open at the same time.
	Open(local transport.Local) (t transport.Transport, address string, err error)
	// Close is called after all transports were closed.
	Close() error
}

// Factory returns a new network.
type Factory func() (Network, error)

// Story is one check in the suite. Its name states the property of the transport that it verifies.
type Story struct {
	Name  string
	check func(*fixture) error
}

// Stories returns all checks of the suite. Use it to run them one by one.
func Stories() []Story {
	return []Story{
		{"MessagesArriveAsTheyWereSent", checkMessagesUnchanged},
		{"MessagesOfOneSenderStayInOrderWithinALane", checkOrderWithinStream},
		{"WhatIsSentIsCopiedBeforeSendReturns", checkSendCopiesMessages},
		{"TheLargestBlocksArrive", checkLargestBlocks},
		{"AMessageForAnotherStoreIsDropped", checkWrongStoreIsDropped},
		{"AReceiverThatIsFullHoldsUpAppendsAndNotHeartbeats", checkBlockedReceiver},
		{"SendNeverBlocksAndItsQueueIsBounded", checkSendNeverBlocks},
		{"APeerThatCannotBeReachedIsReported", checkUnreachableIsReported},
		{"OnlyPeersAreSentTo", checkRemovedPeerGetsNothing},
		{"TwoPeersMayShareAnID", checkSharedID},
		{"AServerThatIsNoPeerIsAnswered", checkReplyToUnlistedServer},
		{"AServerThatMovedIsReachedAtItsOtherAddress", checkMovedPeer},
		{"AServerThatStartedAgainIsReachedWithItsNewRun", checkRestartedPeer},
		{"AHandlerThatPanicsHarmsNobodyElse", checkPanickingHandler},
		{"ChunksArriveWithTheirBytes", checkChunkContent},
		{"ARefusedChunkSaysWhy", checkChunkRefusal},
		{"AFetchEndsWithItsContext", checkFetchCancellation},
		{"ChunksHoldUpNoMessages", checkChunksDoNotBlockMessages},
		{"NothingIsDeliveredAfterClose", checkCloseUnderTraffic},
	}
}

// Check runs the check with a new network, and reports failures to t.
func (s Story) Check(t T, factory Factory) {
	t.Helper()
	if err := s.runRecovering(factory); err != nil {
		t.Errorf("%s: %v", s.Name, err)
	}
}

// runRecovering runs the check and turns a panic into an error, so that the remaining checks still run.
func (s Story) runRecovering(factory Factory) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v\n%s", r, debug.Stack())
		}
	}()
	network, err := factory()
	if err != nil {
		return fmt.Errorf("creating a network: %w", err)
	}
	c := &fixture{network: network}
	defer func() { err = errors.Join(err, c.close()) }()
	return s.check(c)
}

// Run runs all checks in order.
func Run(t T, factory Factory) {
	t.Helper()
	for _, story := range Stories() {
		story.Check(t, factory)
	}
}

// Runner is a T that can run subtests. *testing.T implements it.
type Runner[S any] interface {
	T
	Run(name string, f func(S)) bool
}

// Subtests runs each check in its own subtest.
func Subtests[S Runner[S]](t S, factory Factory) {
	t.Helper()
	for _, story := range Stories() {
		t.Run(story.Name, func(t S) {
			t.Helper()
			story.Check(t, factory)
		})
	}
}
