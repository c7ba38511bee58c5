package client

import (
	"maps"

	"github.com/oarlock/oarlock/raft"
)

// ChosenGroup returns Options.Group. It is 0 unless the creator of the client has chosen a group.
func (c *Client) ChosenGroup() raft.GroupID { return c.options.Group }

// ForGroup returns a new client for a group of the same cluster. It has the options of c and the addresses that c has
// learned, but its own connections and its own session. The caller must close it.
func (c *Client) ForGroup(group raft.GroupID) (*Client, error) {
	known, err := c.knownAddresses()
	if err != nil {
		return nil, err
	}
	o := c.options
	o.Group, o.Servers, o.Addresses, o.Seed = group, known, maps.Clone(o.Addresses), 0
	return New(o)
}
