package sharedport_test

import (
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/sharedport"
)

var errMuxClosed = errors.New("the multiplexer has ended")

// scriptedPort returns each error of its script from Accept. For nil, it returns a connection.
type scriptedPort struct {
	net.Listener
	script chan error
}

func (p scriptedPort) Accept() (net.Conn, error) {
	err, open := <-p.script
	if !open {
		return nil, errMuxClosed
	}
	if err != nil {
		return nil, err
	}
	conn, _ := net.Pipe()
	return conn, nil
}

func TestSplitOutlastsRandomAcceptErrorsAndEndsWithItsPort(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	bubble.Test(t, func(t *testing.T) {
		port := scriptedPort{sharedport.NewInbox(nil), make(chan error)}
		_, application := sharedport.Split(port)
		faults := []struct {
			err      error
			countMax int
			gap      time.Duration
		}{{io.EOF, 500, time.Second}, {io.EOF, 90, 0}, {syscall.EINVAL, 90, 0}, {syscall.EMFILE, 500, 0}}
		for range 30 {
			fault := faults[random.IntN(len(faults))]
			for range random.IntN(fault.countMax) {
				time.Sleep(fault.gap)
				port.script <- fault.err
			}
			port.script <- nil
			conn, err := application.Accept()
			require.NoError(t, err)
			require.NoError(t, conn.Close())
		}
		close(port.script)
		_, err := application.Accept()
		require.ErrorIs(t, err, errMuxClosed)
	})
}
