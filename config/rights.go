package config

import (
	"regexp"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/server"
)

// Rights grants permissions to clients, which are identified by the names in their certificates. It corresponds to the
// [rights] table. Write includes Read, and Admin includes everything. With the zero value, every client has full access,
// except that a token without --admin only reads and writes. Otherwise unlisted clients have no access, and at least one
// must be listed. A server's certificate has full access.
type Rights struct {
	Read  []string
	Write []string
	Admin []string
	// Feed lists the clients that may read the feed, which shows every command in the log. These clients also get read
	// access, and may appear in the other lists too. "*" stands for every client that may read. Admin clients always may.
	Feed []string
}

// Limited reports whether access is restricted, that is, whether any client is listed.
func (r Rights) Limited() bool { return len(r.Read)+len(r.Write)+len(r.Admin)+len(r.namedInFeed()) > 0 }

// isSet reports whether any list is given, even an empty one.
func (r Rights) isSet() bool {
	return r.Read != nil || r.Write != nil || r.Admin != nil || r.Feed != nil
}

// unusedRights matches the table that Encode writes for a configuration without rights.
var unusedRights = regexp.MustCompile(`(?m)^\[rights\]\s+# read = \[\]\s+# write = \[\]\s+# admin = \[\]`)

// markEmptiedRights treats a table [rights] without keys like an empty list, because its last line may have been deleted.
func (c *Config) markEmptiedRights(content []byte, table any) {
	if keys, exists := table.(map[string]any); exists && len(keys) == 0 && !unusedRights.Match(content) {
		c.Rights.Read, c.lines["rights.read"] = []string{}, 0
	}
}

// namedInFeed returns Feed without "*", which grants nothing to a client that is not listed.
func (r Rights) namedInFeed() []string {
	return slices.DeleteFunc(slices.Clone(r.Feed), func(name string) bool { return name == certs.AnyClient })
}

func (r Rights) clone() Rights {
	return Rights{Read: slices.Clone(r.Read), Write: slices.Clone(r.Write), Admin: slices.Clone(r.Admin), Feed: slices.Clone(r.Feed)}
}

// authorizer returns the Authorizer that enforces the [rights] table, or nil if there is none.
func (c *Config) authorizer() server.Authorizer {
	if !c.Rights.Limited() {
		return nil
	}
	r := c.Rights.clone()
	return &certs.Authorizer{Cluster: c.Cluster, Read: append(r.Read, r.namedInFeed()...), Write: r.Write, Admin: r.Admin, Feed: r.Feed}
}

// checkRights validates the [rights] table.
func (c *Config) checkRights() []error {
	var found []error
	if c.Rights.isSet() && !c.Rights.Limited() {
		found = append(found, c.invalid("rights", "lists no client; list at least one, or remove the table and its keys to "+
			"let each client's token or certificate decide"))
	}
	owners := make(map[string]string)
	for _, list := range []struct {
		key   string
		names []string
	}{{"rights.read", c.Rights.Read}, {"rights.write", c.Rights.Write}, {"rights.admin", c.Rights.Admin}, {"rights.feed", c.Rights.namedInFeed()}} {
		for _, name := range list.names {
			switch {
			case strings.TrimSpace(name) == "" || strings.Contains(name, ","):
				found = append(found, c.invalid(list.key, "%q: a name cannot be empty or contain a comma", name))
			case owners[name] != "" && list.key != "rights.feed":
				found = append(found, c.invalid(list.key, "%q is already in %s: list each client once, under its highest permission", name, owners[name]))
			}
			owners[name] = list.key
		}
	}
	return found
}
