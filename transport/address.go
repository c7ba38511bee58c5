package transport

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
)

// AddressChecker is an optional interface for a Transport that can validate address syntax. If it is implemented, the
// server rejects membership changes that contain an invalid address.
type AddressChecker interface {
	// CheckAddress returns an error if address can never be valid. The error message includes the address. CheckAddress
	// does not connect or block, and may be called from any goroutine.
	CheckAddress(address string) error
}

// HostOf returns the host of an address of the form host:port. The host may be empty. The port must be a number from 1
// to 65535.
func HostOf(address string) (host string, err error) {
	if host, err = splitAddress(address); err != nil {
		return "", fmt.Errorf("%q is not an address: %w; write host:port, like \"10.0.0.7:7101\"", address, err)
	}
	return host, nil
}

func splitAddress(address string) (host string, err error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		if text, ok := errors.AsType[*net.AddrError](err); ok {
			return "", errors.New(text.Err)
		}
		return "", err
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || n == 0 {
		return "", fmt.Errorf("port %q is not a number from 1 to 65535", port)
	}
	if strings.ContainsAny(host, " \t/") {
		return "", fmt.Errorf("%q is not a valid host", host)
	}
	return host, nil
}
