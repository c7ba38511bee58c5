//go:build !oarlock_portable

package sockuser

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
)

func connect(t testing.TB, listener net.Listener) (dialed, accepted *net.TCPConn) {
	dialed, err := net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr))
	require.NoError(t, err)
	accepted, err = listener.(*net.TCPListener).AcceptTCP()
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = dialed.Close(), accepted.Close() })
	return dialed, accepted
}

// workingMethods leaves out those that a sandbox forbids.
func workingMethods(t testing.TB, listener net.Listener) map[string]method {
	methods := map[string]method{"netlink": askNetlink, "table": new(tableReader).owner}
	for name, m := range methods {
		if err := try(m, listener.Addr().(*net.TCPAddr).AddrPort().Addr().Unmap()); err != nil {
			t.Logf("%s does not work here: %v", name, err)
			delete(methods, name)
		}
	}
	return methods
}

func TestMethodsFindTheOwnerOfOpenSocketsOnly(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
		listener, err := net.Listen("tcp", address)
		if err != nil {
			t.Log(err)
			continue
		}
		defer listener.Close()
		methods := workingMethods(t, listener)
		var lookups sync.WaitGroup
		for range 30 {
			dialed, _ := connect(t, listener)
			end, owner := endOf(dialed), os.Geteuid()
			if owner == 0 {
				raw, err := dialed.SyscallConn()
				require.NoError(t, err)
				other := 1 + random.IntN(60_000)
				require.NoError(t, raw.Control(func(fd uintptr) {
					if syscall.Fchown(int(fd), other, -1) == nil { // A user namespace may lack that user.
						owner = other
					}
				}))
			}
			var want error
			switch random.IntN(4) {
			case 0:
				require.NoError(t, dialed.CloseWrite())
			case 1:
				require.NoError(t, dialed.SetLinger(random.IntN(2)-1)) // with or without a reset
				require.NoError(t, dialed.Close())
				owner, want = 0, ErrNoOwner
			}
			for name, m := range methods {
				lookups.Go(func() {
					uid, err := m(end)
					assert.Equal(t, want, err, name)
					assert.Equal(t, owner, uid, name)
				})
			}
		}
		lookups.Wait()
		own := listener.Addr().(*net.TCPAddr).AddrPort()
		for name, m := range methods {
			_, err := m(socketAt(own, own))
			require.ErrorIs(t, err, ErrNoOwner, "%s: a listener is not the end of a connection", name)
		}
	}
}

func TestMethodsFindASocketThatIsBoundToTheLoopbackInterface(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		controlErr := raw.Control(func(fd uintptr) { err = syscall.BindToDevice(int(fd), "lo") })
		return errors.Join(controlErr, err)
	}}
	dialed, err := dialer.Dial("tcp", listener.Addr().String())
	if errors.Is(err, syscall.EPERM) {
		t.Skip("before Linux 5.7, only root can bind a socket to an interface")
	}
	require.NoError(t, err)
	defer dialed.Close()
	for name, m := range workingMethods(t, listener) {
		uid, err := m(endOf(dialed))
		require.NoError(t, err, name)
		require.Equal(t, os.Geteuid(), uid, name)
	}
}

func TestOnlyALastingFailureOfAllMethodsMeansUnsupported(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	dialed, _ := connect(t, listener)
	var failure error
	forbidden := func(socket) (int, error) { return 0, syscall.EAFNOSUPPORT }
	second := func(socket) (int, error) { return os.Geteuid(), failure }
	r := resolver{methods: []method{forbidden, second}}
	for _, failure = range []error{syscall.EMFILE, nil, ErrNoOwner, syscall.EPERM} {
		_, err := r.owner(endOf(dialed))
		require.Equal(t, failure, err)
	}
	r = resolver{methods: []method{forbidden, second, func(socket) (int, error) { return os.Geteuid() + 1, nil }}}
	_, err = r.owner(endOf(dialed))
	require.ErrorIs(t, err, ErrUnsupported)
}

func BenchmarkOwner(b *testing.B) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	defer listener.Close()
	var ends []socket
	for _, connections := range []int{10, 5000} {
		for len(ends) < connections {
			dialed, _ := connect(b, listener)
			ends = append(ends, endOf(dialed))
		}
		for name, m := range workingMethods(b, listener) {
			b.Run(fmt.Sprintf("%s/sockets=%d", name, 2*connections), func(b *testing.B) {
				for i := 0; b.Loop(); i++ {
					_, err := m(ends[i%len(ends)])
					require.NoError(b, err)
				}
			})
		}
	}
}
