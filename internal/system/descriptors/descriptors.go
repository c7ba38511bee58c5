// Package descriptors reserves file descriptors for essential uses: the log, snapshots and connections to other
// servers.
//
// The operating system always assigns the lowest free descriptor number. So a number close to the process's limit shows
// that few descriptors remain, whichever code opened the others. Closing non-essential connections that get such a
// number keeps a reserve free without any counting.
package descriptors

import (
	"errors"
	"net"
	"syscall"
)

// Default is the default number of reserved descriptors.
const Default = 512

// Reserve returns the size of the reserve: want, but at most half of the process's descriptor limit. It returns 0 on
// systems without such a limit.
func Reserve(want int) int { return min(want, descriptorLimit()/2) }

// Reserved reports whether conn uses one of the highest Reserve(want) descriptor numbers. It returns false if conn has
// no descriptor.
func Reserved(conn net.Conn, want int) bool {
	most := descriptorLimit()
	if most == 0 {
		return false
	}
	n, ok := descriptorNumber(conn)
	return ok && n >= most-min(want, most/2)
}

// Exhausted reports whether err means that the process or the system has run out of descriptors. Such an error does not
// indicate a problem with the file being opened.
func Exhausted(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}
