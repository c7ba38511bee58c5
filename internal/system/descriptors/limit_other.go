//go:build !unix

package descriptors

import "net"

// descriptorLimit returns 0, because this system has no relevant limit.
func descriptorLimit() int { return 0 }

func descriptorNumber(net.Conn) (n int, ok bool) { return 0, false }
