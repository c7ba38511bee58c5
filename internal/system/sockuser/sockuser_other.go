//go:build !linux || oarlock_portable

package sockuser

import "net/netip"

func peer(_, _ netip.AddrPort) (uid int, err error) { return 0, ErrUnsupported }
