package pebblestate

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
)

// A readFault fails one read. Later reads succeed, so an error that is ignored shows as a wrong result.
type readFault struct {
	mu        sync.Mutex
	left      int // the read that makes it zero fails
	hasFailed bool
}

func (f *readFault) String() string { return "one failing read" }

func (f *readFault) MaybeError(op errorfs.Op) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if op.Kind.ReadOrWrite() != errorfs.OpIsRead {
		return nil
	}
	f.left--
	if f.left != 0 {
		return nil
	}
	f.hasFailed = true
	return syscall.EIO
}

// set makes the read with the given number fail, or none if that is zero. It reports whether a read has failed so far.
func (f *readFault) set(number int) (hasFailed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.left = number
	return f.hasFailed
}

// during runs calls that compare their results with an oracle, and reports whether one of their reads has failed. Only that
// may stop them. A nil readFault fails no read.
func (f *readFault) during(t *testing.T, r *rand.Rand, calls func()) (hasFailed bool) {
	if f == nil {
		calls()
		return false
	}
	f.set(1 + r.IntN(4<<r.IntN(4)))
	defer func() {
		hasFailed = f.set(0)
		cause := recover()
		if broken, isBroken := cause.(*statemachine.Broken); isBroken && hasFailed {
			require.ErrorContains(t, broken, syscall.EIO.Error())
		} else if cause != nil {
			panic(cause)
		}
	}()
	calls()
	return false
}

// stopAt stops the calls after an error, as a replica would stop.
func stopAt(err error) {
	if err != nil {
		panic(&statemachine.Broken{Err: err})
	}
}

// requireClosed accepts the error of a read that has failed in the background.
func requireClosed(t *testing.T, database io.Closer) {
	if err := database.Close(); err != nil {
		require.ErrorContains(t, err, syscall.EIO.Error())
	}
}

var errBrokeOff = errors.New("broke off")

// A shortWriter fails once, in the write that would exceed its limit.
type shortWriter struct {
	bytes.Buffer
	limit int // negative for none
}

func (w *shortWriter) Write(p []byte) (int, error) {
	if w.limit >= 0 && w.Len()+len(p) > w.limit {
		w.limit = -1
		return 0, errBrokeOff
	}
	return w.Buffer.Write(p)
}

// spoil overwrites slices that the caller owns.
func spoil(slices ...[]byte) {
	for _, b := range slices {
		for i := range b {
			b[i] = '?'
		}
	}
}
