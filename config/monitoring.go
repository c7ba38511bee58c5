package config

import (
	"slices"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/monitor"
)

// Metrics configures a server's monitoring port. It corresponds to the [metrics] table.
type Metrics struct {
	// Listen is the port or address to listen on. If it is empty, the monitoring port is disabled. "{id}" is replaced
	// by the member's id. A port without a host binds to 127.0.0.1.
	Listen string
	// Profiles enables the pprof endpoints on the monitoring port.
	Profiles bool
}

// metricsAddress returns the address of a member's monitoring port, or "" if the port is disabled.
func (c *Config) metricsAddress(m Member) (string, error) {
	if c.Metrics.Listen == "" {
		return "", nil
	}
	return monitor.Address(strings.ReplaceAll(c.Metrics.Listen, "{id}", strconv.FormatUint(uint64(m.ID), 10)))
}

// checkMetrics validates the [metrics] table.
func (c *Config) checkMetrics() error {
	keys := make(map[string]string) // maps each member address to the first configuration key that uses it
	for _, m := range slices.Backward(c.Members) {
		keys[m.ClientAddress] = memberKey(m.ID, "client_address")
		keys[m.Listen] = memberKey(m.ID, "listen")
		keys[m.Address] = memberKey(m.ID, "address")
	}
	for _, m := range c.Members {
		address, err := c.metricsAddress(m)
		if err != nil {
			return c.invalid("metrics.listen", "for member %d: %v", m.ID, err)
		}
		if key, taken := keys[address]; taken && address != "" {
			return c.invalid("metrics.listen", "%q is already used by %s", address, c.describeKey(key))
		}
	}
	return nil
}
