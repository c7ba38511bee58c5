package tcp_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/tcp"
)

// goneRecorder is the handler of server 1.
type goneRecorder struct {
	recorder
	gone chan raft.Member
}

func (r *goneRecorder) PeerGone(id raft.ServerID, store raft.StoreID) {
	r.gone <- raft.Member{ID: id, Store: store}
}

func TestPeerIsGoneOnlyIfItHasNoConnectionAndRefusesANewOne(t *testing.T) {
	for name, test := range map[string]struct {
		dialErr error
		ends    bool // the peer's process ends; otherwise only the connections to it do
		reports int
	}{
		"an ended process":                  {syscall.ECONNREFUSED, true, 1},
		"a process that still sends":        {syscall.ECONNREFUSED, false, 0},
		"a machine that does not answer":    {context.DeadlineExceeded, true, 0},
		"a failed lookup":                   {&net.DNSError{IsNotFound: true}, true, 0},
		"a certificate that does not match": {errors.New("tls: bad certificate"), true, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
				var fails atomic.Bool
				dialled := make(chan net.Conn, 16)
				one, err := tcp.New(tcp.Options{
					Local: localOf(1), Listener: n.listen(t, 1),
					Dial: func(ctx context.Context, address string) (net.Conn, error) {
						if fails.Load() {
							return nil, test.dialErr
						}
						conn, err := n.DialAddress(ctx, address)
						if err == nil {
							dialled <- conn
						}
						return conn, err
					},
				})
				require.NoError(t, err)
				handler := &goneRecorder{gone: make(chan raft.Member, 16)}
				require.NoError(t, one.Start(handler))
				defer func() { require.NoError(t, one.Close()) }()
				two, _ := n.start(t, 2, nil)
				one.SetPeers([]raft.Member{{ID: 2, Address: virtualMember(2).Address}})
				two.SetPeers([]raft.Member{virtualMember(1)})
				time.Sleep(3 * time.Second)

				fails.Store(true)
				for len(dialled) > 0 {
					require.NoError(t, (<-dialled).Close())
				}
				if test.ends {
					require.NoError(t, two.Close())
				}
				time.Sleep(10 * time.Millisecond)
				require.Len(t, handler.gone, test.reports)
				time.Sleep(time.Minute)
				require.Len(t, handler.gone, test.reports)
				if test.reports > 0 {
					require.Equal(t, raft.Member{ID: 2, Store: localOf(2).Store}, <-handler.gone)
				}
			})
		})
	}
}
