// Package eintr repeats system calls that a signal has interrupted. Go installs its signal handlers with SA_RESTART,
// but network and FUSE file systems return EINTR regardless, and so do handlers installed by a host program. Package os
// repeats its own calls; calls made through packages syscall and unix, including Pebble's, need Retry.
package eintr

import (
	"errors"
	"syscall"
)

// Retry runs call until it returns something other than EINTR. This is safe even for a sync: EINTR means that the sync
// did not finish, not that data was lost.
func Retry(call func() error) error {
	for {
		if err := call(); !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}
