package engine

import (
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// announceSpares returns what a response to hello says about spare connections. For a quarter of the pairs of a client
// and a server it says nothing, like a server that knows no voters.
func (c *conn) announceSpares() (members []wire.ClientAddress, voters []uint64) {
	if !c.keepsSpares() {
		return nil, nil
	}
	for _, h := range c.world.hosts {
		if h.number == c.host.number {
			h = c.host // It may be a replacement.
		}
		members = append(members, wire.ClientAddress{ID: uint64(h.id), Address: address(h.number)})
		voters = append(voters, uint64(h.id))
	}
	return members, voters
}

func (c *conn) keepsSpares() bool {
	return (c.world.plan.Seed+uint64(c.client.number+c.host.number))%4 != 0
}

// markSpare handles wire.SpareMark. Sometimes the server is full a moment later.
func (c *conn) markSpare() {
	w := c.world
	if c.pending > 0 || !c.keepsSpares() {
		w.fail(checkAnswered, "client %d marks a spare that has pending calls, or whose server %d keeps none", c.client.number, c.host.id)
	}
	c.spare = true
	if w.faultsEnded || !chance(w.netRand, 0.05) {
		return
	}
	w.after(pick(w.netRand, time.Millisecond, 100*time.Millisecond), func() {
		if c.open && c.spare {
			w.countSituation(sawSpareClosed)
			c.disconnect()
		}
	})
}

// unmarkSpare checks that no call depends on a connection that the server may close.
func (c *conn) unmarkSpare(r *wire.ClientRequest) {
	if !c.spare {
		return
	}
	c.spare = false
	c.world.countSituation(sawSpareReused)
	if r.Method != wire.MethodHello {
		c.world.fail(checkAnswered, "client %d sends %s on a spare connection", c.client.number, r.Method)
	}
}
