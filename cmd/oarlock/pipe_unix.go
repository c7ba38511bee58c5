//go:build unix

package main

import "golang.org/x/sys/unix"

// hasLostReader reports whether the other end of a pipe was closed.
func hasLostReader(pipe uintptr) bool {
	polled := []unix.PollFd{{Fd: int32(pipe)}}
	n, _ := unix.Poll(polled, 0) // Ignore the error: the next write will still detect a closed pipe.
	return n > 0 && polled[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0
}
