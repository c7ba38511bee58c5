// Package errno recognizes errors of the operating system by their Unix names. On Windows, package syscall defines those
// names as numbers that no system call returns, so errors.Is never matches them.
package errno

import (
	"errors"
	"runtime"
	"slices"
	"strings"
	"syscall"
)

// windowsCodes has the codes that Windows returns in place of a Unix error.
var windowsCodes = map[syscall.Errno][]syscall.Errno{
	syscall.ENOSPC:        {39, 112},     // ERROR_HANDLE_DISK_FULL, ERROR_DISK_FULL
	syscall.EDQUOT:        {1295},        // ERROR_DISK_QUOTA_EXCEEDED
	syscall.EROFS:         {19},          // ERROR_WRITE_PROTECT
	syscall.EADDRNOTAVAIL: {10049},       // WSAEADDRNOTAVAIL
	syscall.ECONNRESET:    {10054},       // WSAECONNRESET
	syscall.ECONNREFUSED:  {1225, 10061}, // ERROR_CONNECTION_REFUSED, WSAECONNREFUSED
}

// codes returns the numbers that mean name on the given system.
func codes(system string, name syscall.Errno) []syscall.Errno {
	if system == "windows" {
		return append([]syscall.Errno{name}, windowsCodes[name]...)
	}
	return []syscall.Errno{name}
}

// Is is errors.Is for an error of the operating system.
func Is(err error, name syscall.Errno) bool {
	return slices.ContainsFunc(codes(runtime.GOOS, name), func(code syscall.Errno) bool { return errors.Is(err, code) })
}

// InText is like Is, for the message of an error that occurred in this process.
func InText(message string, name syscall.Errno) bool {
	return slices.ContainsFunc(codes(runtime.GOOS, name), func(code syscall.Errno) bool { return strings.Contains(message, code.Error()) })
}
