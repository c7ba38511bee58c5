package config

import (
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/certs"
	"github.com/oarlock/oarlock/server"
)

// Rights grants permissions to clients, which are identified by the names in their certificates. It corresponds to the
// [rights] table. Write includes Read, and Admin includes both. If all three lists are empty, every client has full
// access. Otherwise, unlisted clients have no access. A server's certificate always has full access.
type Rights struct {
	Read  []string
	Write []string
	Admin []string
}

// Limited reports whether access is restricted, that is, whether any client is listed.
func (r Rights) Limited() bool { return len(r.Read)+len(r.Write)+len(r.Admin) > 0 }

// authorizer returns nil if every client has full access.
func (c *Config) authorizer() server.Authorizer {
	if !c.Rights.Limited() {
		return nil
	}
	return &certs.Authorizer{
		Cluster: c.Cluster, Read: slices.Clone(c.Rights.Read), Write: slices.Clone(c.Rights.Write), Admin: slices.Clone(c.Rights.Admin),
	}
}

// checkRights validates the [rights] table.
func (c *Config) checkRights() []error {
	var found []error
	owners := make(map[string]string)
	for _, list := range []struct {
		key   string
		names []string
	}{{"rights.read", c.Rights.Read}, {"rights.write", c.Rights.Write}, {"rights.admin", c.Rights.Admin}} {
		if len(list.names) > 0 && !c.TLS.Enabled() {
			found = append(found, c.invalid(list.key, "needs TLS: without certificates, servers cannot distinguish "+
				"clients; configure [tls]"))
		}
		for _, name := range list.names {
			switch {
			case strings.TrimSpace(name) == "" || strings.Contains(name, ","):
				found = append(found, c.invalid(list.key, "%q: a name cannot be empty or contain a comma", name))
			case owners[name] != "":
				found = append(found, c.invalid(list.key, "%q is already in %s: list each client once, under its highest permission", name, owners[name]))
			}
			owners[name] = list.key
		}
	}
	return found
}
