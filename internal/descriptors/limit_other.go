//go:build !unix

package descriptors

import "net"

// descriptorLimit returns 0, because this system has no relevant limit.
func limit() int { return 0 }

func number(net.Conn) (n int, ok bool) { return 0, false }
