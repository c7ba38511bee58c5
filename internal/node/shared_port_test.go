package node

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/sharedport"
)

type unsteadyListener struct {
	*sharedport.Inbox
	failing atomic.Bool
	calls   atomic.Int64
}

func (l *unsteadyListener) Accept() (net.Conn, error) {
	l.calls.Add(1)
	if l.failing.Load() {
		return nil, io.EOF
	}
	return l.Inbox.Accept()
}

func TestProgramsListenerIsRetriedOnlyWhileAServerUsesIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		listener := &unsteadyListener{Inbox: sharedport.NewInbox(nil)}
		listener.failing.Store(true)
		var spec Spec
		require.NoError(t, spec.UsePort(listener, nil))
		for range 2 {
			time.Sleep(time.Second)
			calls := listener.calls.Load()
			time.Sleep(time.Minute)
			require.Equal(t, calls, listener.calls.Load(), "no server uses the listener")

			borrowed, err := spec.lent.borrow()
			require.NoError(t, err)
			var hasProblem atomic.Bool
			spec.lent.reportTo(discardLogger, func(err error) { hasProblem.Store(err != nil) })
			time.Sleep(100 * time.Millisecond)
			require.False(t, hasProblem.Load(), "a few errors are not a problem")
			time.Sleep(5 * time.Second)
			require.True(t, hasProblem.Load())

			listener.failing.Store(false)
			time.Sleep(time.Second)
			listener.failing.Store(true) // This affects the call after the one that is waiting.
			sent, _ := net.Pipe()
			require.NoError(t, listener.Hand(sent, nil))
			received, err := borrowed.Accept()
			require.NoError(t, err)
			require.Same(t, sent, received)
			require.False(t, hasProblem.Load())
			require.NoError(t, borrowed.Close())
		}
		time.Sleep(time.Second)
	})
}
