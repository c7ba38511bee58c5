package client

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
)

// ChosenGroup returns Options.Group. It is 0 unless the creator of the client has chosen a group.
func (c *Client) ChosenGroup() raft.GroupID { return c.options.Group }

// ForGroup returns a new client for a group of the same cluster. It has the options of c and shares its list of
// servers, but has its own connections and its own sessions. The caller must close it.
// For many groups, use Group.
func (c *Client) ForGroup(group raft.GroupID) (*Client, error) {
	known, err := c.knownAddresses()
	if err != nil {
		return nil, err
	}
	o := c.options
	o.Group, o.Servers, o.Addresses, o.Seed = group, known, maps.Clone(o.Addresses), 0
	return newWithDirectory(o, c.directory)
}

// Group returns the client for a group of the same cluster; 0 means the default group. The group's client works until its
// parent, the client from New, is closed. Its own Close does nothing.
//
// Its backups, state checks and upgrades cover only that group, even if id is 0.
//
// All these clients share one connection to each server. Each has its own sessions, Seen, backoff and limits, and uses no
// CPU time while it is idle. Feeds, backups and the other calls that open a connection of their own still do so.
func (c *Client) Group(id raft.GroupID) *Client {
	h := c.groupHub()
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.clientOf(h.mux.Group(cmp.Or(id, raft.DefaultGroup)))
}

// hub runs the multiplexer of a client's groups. Its Client only provides the lock, the connections and the timer.
type hub struct {
	*Client
	parent    *Client
	mux       *clientcore.Multiplexer
	sets      map[raft.GroupID]*Shards       // by the id of the set
	setOf     map[raft.GroupID]*Shards       // by the group of each shard
	verifying map[*clientcore.GroupCore]bool // the groups for which a catalog lookup is running
	// hasCatalog is set once a server has reported an active catalog.
	hasCatalog atomic.Bool
}

// groupHub returns the client's hub, which it creates if necessary.
func (c *Client) groupHub() *hub {
	if h := c.hub.Load(); h != nil {
		return h
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hub.Load() == nil {
		o := c.options.toCoreOptions()
		o.Cluster = c.core.Cluster()
		h := &hub{parent: c, sets: make(map[raft.GroupID]*Shards), setOf: make(map[raft.GroupID]*Shards), verifying: make(map[*clientcore.GroupCore]bool)}
		h.mux = clientcore.NewMultiplexer(o, c.directory, h.lookUp)
		h.Client = newClient(c.options, c.directory, h.mux)
		h.open, h.endOpen, h.closed = c.open, c.endOpen, c.closed
		if c.closed {
			h.mux.Close(h.now())
		}
		h.Client.hub.Store(h)
		c.hub.Store(h)
	}
	return c.hub.Load()
}

// clientOf returns the client of a group. The caller holds mu.
func (h *hub) clientOf(g *clientcore.GroupCore) *Client {
	if c, ok := g.Client.(*Client); ok {
		return c
	}
	c := &Client{options: h.options, directory: h.directory, open: h.open, waiters: h.waiters, shared: g}
	c.options.Group = g.ID()
	c.adminHandle = admin.NewHandle(adminCluster{c})
	c.hub.Store(h)
	g.Client = c
	return c
}

// driver returns the client whose lock, connections and timer serve c.
func (c *Client) driver() *Client {
	if c.shared != nil {
		return c.hub.Load().Client
	}
	return c
}

func (c *Client) group() raft.GroupID { return cmp.Or(c.options.Group, raft.DefaultGroup) }

func (c *Client) dialer() remote.Dialer {
	o := &c.options
	return remote.Dialer{
		Dial: o.Dial, Cluster: o.Cluster, DialTimeout: o.DialTimeout, ResponseBytesMax: o.ResponseBytesMax, History: c.directory.Guard(),
	}
}

// servers returns a remote.Group for the client's group. It serves the calls that open their own connection.
func (c *Client) servers() remote.Group {
	return remote.Group{Dialer: c.dialer(), ID: c.group(), Addresses: c.firstAddresses, Fallback: c.directory.All, OnLeader: c.followMembers}
}

// followMembers records the members that a survey has found. It makes sure that the list is refreshed from now on, because
// a client that only takes backups has no connection between them.
func (c *Client) followMembers(leader *remote.Answer) {
	c.directory.NoteMembers(leader.Cluster, leader.Members)
	h := c.groupHub()
	h.parent.mu.Lock()
	refreshes := h.parent.core.UsesAllMembers()
	h.parent.mu.Unlock()
	h.change(func() {
		if !refreshes {
			h.mux.KeepRefreshing()
		}
	})
}

// knownAddresses returns the addresses to which the client may send its ordinary calls.
func (c *Client) knownAddresses() ([]string, error) {
	d := c.driver()
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.closed:
		return nil, ErrClosed
	case c.core == nil:
		return slices.Clone(c.directory.All()), nil
	}
	return c.core.Addresses(), nil
}

// firstAddresses returns the initial server addresses for calls that open their own connection, such as feeds.
func (c *Client) firstAddresses() []string {
	if c.shared == nil {
		return c.directory.WithMembers(nil)
	}
	h := c.hub.Load()
	h.mu.Lock()
	defer h.mu.Unlock()
	return c.directory.WithMembers(c.directory.Candidates(c.shared.Servers()))
}

// doubtShard is called when a call that uses its own connection has failed on every server. If the group is a shard, it
// starts a reload of the shard map and sets mayHaveMoved. ended is set if the catalog no longer has the group.
func (c *Client) doubtShard() (mayHaveMoved bool, ended error) {
	if g := c.shared; g != nil {
		h := c.hub.Load()
		h.change(func() {
			if mayHaveMoved, ended = g.IsShard(), g.Ended(); mayHaveMoved {
				h.lookUp(g)
			}
		})
	}
	return mayHaveMoved, ended
}
