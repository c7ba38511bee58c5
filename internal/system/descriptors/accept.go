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
	var number syscall.Errno
	if errors.As(err, &number) {
		return !slices.ContainsFunc(fatalAcceptErrors, func(e error) bool { return errors.Is(number, e) })
	}
	var timeout interface{ Timeout() bool }
	var temporary interface{ Temporary() bool }
	return errors.Is(err, os.ErrDeadlineExceeded) || errors.As(err, &timeout) && timeout.Timeout() ||
		errors.As(err, &temporary) && temporary.Temporary()
}

// AcceptAll accepts connections from listener and passes each to handle. After a temporary error, such as a lack of
// descriptors, it pauses and retries. It returns the first error that is not temporary.
func AcceptAll(listener net.Listener, handle func(net.Conn)) error {
	const pauseMin, pauseMax = 5 * time.Millisecond, time.Second
	for pause := pauseMin; ; {
		conn, err := listener.Accept()
		switch {
		case err == nil:
			pause = pauseMin
			handle(conn)
		case errors.Is(err, net.ErrClosed) || !IsTemporary(err):
			return err
		default:
			time.Sleep(pause)
			pause = min(2*pause, pauseMax)
		}
	}
}
