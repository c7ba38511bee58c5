// Package memnet implements a network in memory, for tests and simulations. It has transports between servers, with
// random faults that a seed determines, and connections for clients. It works with testing/synctest, so that delays
// take no real time.
//
// Messages are encoded and decoded, as on a real network. SetEncode turns that off.
package memnet

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Faults are the faults of the network for messages in one direction between two servers. All probabilities are between
// 0 and 1. With the zero value, each message arrives once, in order and without delay.
type Faults struct {
	Loss      float64 // probability that a message is lost
	Duplicate float64 // probability that a message arrives twice
	// DelayMin and DelayMax limit the random delay of a message. Messages of one connection stay in order.
	DelayMin, DelayMax time.Duration
	// Reorder is the probability that a message is delayed further, by up to ReorderDelay (10 ms if zero), and that later
	// messages overtake it.
	Reorder      float64
	ReorderDelay time.Duration
}

func (f Faults) validate() error {
	for _, p := range []float64{f.Loss, f.Duplicate, f.Reorder} {
		if !(p >= 0 && p <= 1) {
			return fmt.Errorf("memnet: the probability %v is not between 0 and 1", p)
		}
	}
	if f.DelayMin < 0 || f.DelayMax < f.DelayMin || f.ReorderDelay < 0 {
		return fmt.Errorf("memnet: invalid delays: DelayMin %s, DelayMax %s, ReorderDelay %s", f.DelayMin, f.DelayMax, f.ReorderDelay)
	}
	return nil
}

// way leads from one server to another.
type way struct{ from, to raft.ServerID }

// Network connects servers and clients. Its methods may be called from any goroutine. The faults of a message depend
// only on the seed, its sender, its receiver and how many messages were sent between them before, not on the timing of
// other servers.
type Network struct {
	seed uint64

	mu        sync.Mutex
	shared    bool // messages are not encoded
	endpoints map[who]*Endpoint
	faults    Faults
	perWay    map[way]Faults
	cuts      map[way]bool
	listeners map[raft.ServerID]*listener
	err       error
}

// New returns a network without faults.
func New(seed uint64) *Network {
	return &Network{
		seed: seed, endpoints: make(map[who]*Endpoint), perWay: make(map[way]Faults), cuts: make(map[way]bool),
		listeners: make(map[raft.ServerID]*listener),
	}
}

// SetEncode turns the encoding of messages on or off. It is on by default. Without it, tests are faster, and receivers
// share the bytes of blocks with senders.
func (n *Network) SetEncode(encode bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.shared = !encode
}

// SetFaults sets the faults between all servers, except where SetFaultsBetween was called.
func (n *Network) SetFaults(f Faults) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := f.validate(); err != nil {
		return err
	}
	n.faults = f
	return nil
}

// SetFaultsBetween sets the faults for messages from one server to another, but not in the other direction.
func (n *Network) SetFaultsBetween(from, to raft.ServerID, f Faults) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := f.validate(); err != nil {
		return err
	}
	n.perWay[way{from, to}] = f
	return nil
}

// Cut loses all messages from one server to another, including those that are on their way, until Mend or Heal. The
// other direction still works.
func (n *Network) Cut(from, to raft.ServerID) { n.setCut(from, to, true) }

// Mend ends a Cut.
func (n *Network) Mend(from, to raft.ServerID) { n.setCut(from, to, false) }

func (n *Network) setCut(from, to raft.ServerID, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if cut {
		n.cuts[way{from, to}] = true
		return
	}
	delete(n.cuts, way{from, to})
}

// Partition cuts the connections between servers of different sides, in both directions, and restores those within each
// side. It does not affect servers that are in no side.
func (n *Network) Partition(sides ...[]raft.ServerID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i, side := range sides {
		for _, from := range side {
			for k, other := range sides {
				for _, to := range other {
					if i == k {
						delete(n.cuts, way{from, to})
					} else {
						n.cuts[way{from, to}] = true
					}
				}
			}
		}
	}
}

// Heal ends every Cut and Partition. Faults stay.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cuts)
}

// Err returns the first error that is not a simulated fault, such as a handler that panicked. Check it at the end of a
// test.
func (n *Network) Err() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.err
}

func (n *Network) fail(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err == nil {
		n.err = err
	}
}

// Transport returns a new transport for a server. Close the old one before you start the next one with the same id and
// store. FrameBytesMax and BlockBytesMax of local default to 8 MiB and 4 MiB.
//
// If local.Address is empty, other servers reach this one by its id and store, whatever address they have for it.
// Otherwise they must have that address.
func (n *Network) Transport(local transport.Local) *Endpoint {
	if local.FrameBytesMax == 0 {
		local.FrameBytesMax = 8 << 20
	}
	if local.BlockBytesMax == 0 {
		local.BlockBytesMax = 4 << 20
	}
	return &Endpoint{
		network: n, local: local, peers: make(map[who][]string), links: make(map[linkKey]*link),
		lost: make(map[who]struct{}), done: make(chan struct{}),
	}
}

// Address returns the address of a server in this network. DialAddress accepts it.
func Address(id raft.ServerID) string { return fmt.Sprintf("memnet:%d", id) }

// faultsOn is called with mu held.
func (n *Network) faultsOn(w way) Faults {
	if f, ok := n.perWay[w]; ok {
		return f
	}
	return n.faults
}

// pass makes of a message what arrives at the other side, and says how many bytes it took.
func (n *Network) pass(m *raft.Message, shared bool) (raft.Message, int, error) {
	head := wire.AppendMessage(nil, m, wire.PeerVersionMax)
	size := len(head)
	for i := range m.Blocks {
		if m.Blocks[i].IsBlank() {
			return raft.Message{}, 0, errors.New("memnet: a block has no bytes")
		}
		size += m.Blocks[i].Size()
	}
	if shared {
		got := clone(m)
		memberships, err := wire.DecodeMemberships(got.Blocks)
		got.Memberships = memberships
		return got, size, err
	}
	body := make([]byte, 0, size-len(head))
	for i := range m.Blocks {
		body = append(body, m.Blocks[i].Bytes()...)
	}
	var got raft.Message
	err := wire.DecodeMessage(head[wire.FrameHeaderSize:], body, &got)
	return got, size, err
}

// clone copies a message but for the bytes of its blocks, as far as it travels.
func clone(m *raft.Message) raft.Message {
	c := *m
	c.ToStore = raft.StoreID{}
	c.Blocks = append([]raft.Block(nil), m.Blocks...)
	c.Snapshot.Membership = m.Snapshot.Membership.Clone()
	c.Birth.Membership = m.Birth.Membership.Clone()
	c.Memberships = nil
	for _, at := range m.Memberships {
		c.Memberships = append(c.Memberships, raft.MembershipAt{Index: at.Index, Membership: at.Membership.Clone()})
	}
	return c
}
