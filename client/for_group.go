package client

import (
	"context"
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

// Group returns the client for a group of the same cluster. It belongs to c, and works until c is closed.
func (c *Client) Group(id raft.GroupID) *Client {
	c.groupsMu.Lock()
	defer c.groupsMu.Unlock()
	if c.groups[id] == nil {
		if c.groups == nil {
			c.groups = make(map[raft.GroupID]*Client)
		}
		one, err := c.ForGroup(id)
		if err != nil {
			return c // It is closed.
		}
		c.groups[id] = one
		context.AfterFunc(c.open, func() { _ = one.Close() })
	}
	return c.groups[id]
}
