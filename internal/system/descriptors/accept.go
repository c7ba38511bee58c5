package descriptors

import (
	"errors"
	"net"
	"os"
	"slices"
	"syscall"
	"time"
)

// fatalAcceptErrors are the errors of accept(2) that mean that the listener itself is unusable.
var fatalAcceptErrors = []error{syscall.EBADF, syscall.EINVAL, syscall.ENOTSOCK, syscall.EFAULT}

// IsTemporary reports whether a later Accept may succeed: for example, the connection was already gone, a firewall rejected it,
// or a resource ran out. Linux also passes arbitrary network errors through accept(2), so every system error counts as temporary
// unless it is in fatalAcceptErrors. Any other error is temporary only if it is a timeout or its Temporary method returns true.
func IsTemporary(err error) bool {
	if number, ok := errors.AsType[syscall.Errno](err); ok {
		return !slices.ContainsFunc(fatalAcceptErrors, func(e error) bool { return errors.Is(number, e) })
	}
	var timeout interface{ Timeout() bool }
	var temporary interface{ Temporary() bool }
	return errors.Is(err, os.ErrDeadlineExceeded) || errors.As(err, &timeout) && timeout.Timeout() ||
		errors.As(err, &temporary) && temporary.Temporary()
}

const (
	// acceptPause follows each error. It does not grow: a listener may return an error for each connection that it rejects,
	// and a health check would then fill its backlog.
	acceptPause = 10 * time.Millisecond
	// brokenErrorsMin is the number of immediate errors in a row after which a listener counts as broken.
	brokenErrorsMin = 100
)

// AcceptAll accepts connections from listener and passes each to handle. After an error, it pauses and accepts again. It
// returns the error if that matches net.ErrClosed, or if retry returns false.
//
// An error of a program's own listener can mean that one connection has failed, or that the listener is closed. Only
// repetition shows which: broken is true once errors that are not temporary have arrived without a wait for about a second.
func AcceptAll(listener net.Listener, handle func(net.Conn), retry func(err error, broken bool) bool) error {
	inARow := 0
	for {
		began := time.Now()
		conn, err := listener.Accept()
		switch {
		case err == nil:
			inARow = 0
			handle(conn)
			continue
		case IsTemporary(err) || time.Since(began) > acceptPause:
			inARow = 0
		default:
			inARow++
		}
		if errors.Is(err, net.ErrClosed) || !retry(err, inARow >= brokenErrorsMin) {
			return err
		}
		time.Sleep(acceptPause)
	}
}
