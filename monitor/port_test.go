package monitor

import (
	"fmt"
	"net"
	"net/http"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/system/forks"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/sharedport"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

type failingListener struct{ net.Listener }

func (failingListener) Accept() (net.Conn, error) { return nil, syscall.EPROTO }

func TestPortOpensAgainAfterAnAcceptError(t *testing.T) {
	listen := forks.Listen
	defer func() { forks.Listen = listen }()
	bubble.Test(t, func(t *testing.T) {
		s := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }}).Server(1)
		listeners := make(chan net.Listener, 2)
		listeners <- failingListener{sharedport.NewInbox(nil)}
		listeners <- sharedport.NewInbox(nil)
		forks.Listen = func(string) (net.Listener, error) { return <-listeners, nil }
		port, err := OpenPort(s, "0", http.NotFoundHandler(), nil)
		require.NoError(t, err)
		defer port.Close()
		synctest.Wait()
		require.Contains(t, fmt.Sprint(s.Status().Troubles), "metrics are not served")
		time.Sleep(2 * retryInterval)
		require.Empty(t, listeners)
		require.Empty(t, s.Status().Troubles)
	})
}
