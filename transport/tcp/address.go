package tcp

import (
	"errors"
	"fmt"
	"net"

	"github.com/oarlock/oarlock/transport"
)

// CheckAddress returns an error if other servers can never connect to an address: it must have the form host:port, and
// the host must not be empty or a wildcard like 0.0.0.0. CheckAddress does not connect.
func CheckAddress(address string) error {
	host, err := transport.HostOf(address)
	switch {
	case err != nil:
		return err
	case isWildcardHost(host):
		return fmt.Errorf("other servers cannot reach %q; specify a host that they can connect to, like \"10.0.0.7:7101\"", address)
	}
	return checkLength(address)
}

// isWildcardHost reports whether host is valid for listening, but cannot be dialled from another machine.
func isWildcardHost(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

func checkLength(address string) error {
	if len(address) > transport.AddressBytesMax {
		return fmt.Errorf("the address has %d bytes, but the maximum is %d", len(address), transport.AddressBytesMax)
	}
	return nil
}

// CheckAddress implements transport.AddressChecker. If Options.Dial is set, it rejects only addresses that are empty or
// too long.
func (t *Transport) CheckAddress(address string) error {
	switch {
	case !t.customDial:
		return CheckAddress(address)
	case address == "":
		return errors.New("the address is empty")
	}
	return checkLength(address)
}
