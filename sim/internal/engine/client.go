package engine

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/internal/wire"
)

// simClient is one simulated client: the production client core, and the code that carries out the core's actions.
type simClient struct {
	world       *world
	number      int
	group       *groupOracle
	core        *clientcore.Core
	conns       []*conn
	alarmAt     time.Duration
	registers   [keysMax]uint32 // the value that the client last wrote or read in each register
	changesSeen uint64          // the highest change count in any answer to this client

	asleepUntil, stalledUntil time.Duration

	// siteHost is the number of the host that the client is located with. A partition that cuts off that host also cuts
	// off the client. If siteHost is zero, partitions do not affect the client, so it can keep calling a leader that is
	// cut off from the other servers.
	siteHost int
}

// isCutOffFrom reports whether a partition separates the client from a server.
func (c *simClient) isCutOffFrom(from *host) bool {
	return c.siteHost != 0 && c.siteHost != from.number && (c.world.net.isCut(c.siteHost, from.number) || c.world.net.isCut(from.number, c.siteHost))
}

func (w *world) newClient(number int, p ClientPlan) *simClient {
	c := &simClient{world: w, number: number, group: w.oracle.groups[p.Group-1]}
	o := clientcore.Options{
		Group: p.Group, Sessionless: p.Sessionless, Seed: w.plan.Seed<<8 + uint64(number), SilenceMax: time.Second, DialTimeout: time.Second,
		OutstandingMax: pick(w.clientRand, 3, 100), OutstandingBytesMax: pick(w.clientRand, 2000, 1<<20),
	}
	if w.plan.hasLoad() { // Use the defaults, so that only the links and disks limit the load.
		o.OutstandingMax, o.OutstandingBytesMax = 0, 0
	}
	for _, h := range w.hosts {
		o.Addresses = append(o.Addresses, address(h.number))
	}
	if p.ReadAny {
		o.ReadFrom = client.ReadAny
	}
	if number%2 == 1 {
		c.siteHost = number/2%w.plan.Servers + 1
	}
	core, err := clientcore.NewCore(o)
	if err != nil {
		w.fail(checkAnswered, "client %d: %v", number, err)
		return c
	}
	c.core = core
	return c
}

// whenAwake runs a function now or, if the client is paused, when the pause ends.
func (c *simClient) whenAwake(what func()) {
	if c.asleepUntil > c.world.now {
		c.world.at(c.asleepUntil, func() { c.whenAwake(what) })
		return
	}
	what()
}

// startCall starts one of the client calls listed in the Plan.
func (c *simClient) startCall(p *Call) {
	w := c.world
	c.maybeStartWaiter(p)
	k := w.newOp(p.Kind, p.Key, c.group)
	k.client, k.clientSeenAtStart = c, c.changesSeen
	body := []byte{k.key}
	how := client.OpPropose
	switch p.Kind {
	case CallRead:
		how = client.OpQuery
	case CallLocal:
		how = client.OpQueryLocal
	case CallBarrier:
		how, body = client.OpBarrier, nil
	case CallStatus:
		how, body = client.OpStatus, nil
	case CallMembers:
		how, body = client.OpMembers, nil
	default:
		k.expect = c.registers[k.key]
		body = command{commandKind(p.Kind), k.number, k.key, k.expect}.encode(p.Size)
		if p.Kind != CallAppend {
			c.registers[k.key] = k.number
		}
	}
	body = append(body, p.Input...)
	w.traceFull("client %d calls %d: %s of key %d, %d bytes%s", c.number, k.number, k.kind, k.key, len(body), p.describeInput())
	c.traceUserCall(k, p)
	if p.Kind == CallRead {
		k.consistency = p.Consistency
		k.handle = c.core.Start(w.now, how, body, k, p.Consistency)
	} else {
		k.handle = c.core.Start(w.now, how, body, k)
	}
	c.runActions()
	if p.Cancel > 0 {
		w.after(p.Cancel, func() {
			c.whenAwake(func() {
				if !k.ended {
					w.countSituation(sawCancelled)
				}
				c.core.Cancel(w.now, k.handle, context.DeadlineExceeded)
				c.runActions()
			})
		})
	}
}

// runActions carries out the actions that the client core has requested.
func (c *simClient) runActions() {
	w := c.world
	a := c.core.Actions()
	for _, id := range a.Hangups {
		if conn := c.findConn(id); conn != nil {
			conn.open = false
		}
	}
	for _, d := range a.Dials {
		c.dial(d)
	}
	for _, id := range a.Writable {
		if conn := c.findConn(id); conn != nil {
			conn.write(c.core.TakeOutput(id, nil))
		}
	}
	for _, d := range a.Dones {
		d.Tag.(*op).finish(d.Result, d.Err)
		d.Tag.(*op).checkIndex(d.Index)
	}
	if at := c.core.Deadline(); at != clientcore.Never && (c.alarmAt == 0 || at < c.alarmAt) {
		c.alarmAt = at
		w.at(at, func() {
			if c.alarmAt == at {
				c.whenAwake(func() {
					c.alarmAt = 0
					c.core.Tick(w.now)
					c.runActions()
				})
			}
		})
	}
}

func (c *simClient) findConn(id clientcore.ConnID) *conn {
	for _, k := range c.conns {
		if k.id == id {
			return k
		}
	}
	return nil
}

func (c *simClient) dial(d clientcore.Dial) {
	w := c.world
	var server int
	if _, err := fmt.Sscanf(d.Address, "s%d", &server); err != nil || server < 1 || server > len(w.hosts) {
		w.fail(checkAnswered, "client %d dials %q", c.number, d.Address)
		return
	}
	h := w.hosts[server-1]
	for g, replacement := int(c.group.group-1), h.replacement; replacement != nil; replacement = replacement.replacement {
		if replacement.up && (!h.up || !w.isMember(g, h) && w.isMember(g, replacement)) {
			h = replacement // The operator has moved the address to the replacement server.
		}
	}
	w.traceFull("client %d dials %s: server %v", c.number, d.Address, h)
	k := &conn{world: w, client: c, id: d.Conn, host: h}
	k.reader = wire.NewClientReader(k, w.plan.CommandBytesMax+128, true)
	kept := c.conns[:0]
	for _, other := range c.conns {
		if other.open {
			kept = append(kept, other)
		}
	}
	c.conns = append(kept, k)
	k.open = true
	w.at(max(w.now+w.net.delay(), c.stalledUntil), func() {
		c.whenAwake(func() {
			switch {
			case !k.open:
				return
			case !k.host.up || c.isCutOffFrom(k.host):
				k.open = false
				c.core.Disconnected(w.now, k.id, errReset)
			default:
				k.incarnation = k.host.incarnation
				k.host.conns = append(k.host.conns, k)
				c.core.Connected(w.now, k.id)
			}
			c.runActions()
		})
	})
}

func (c *simClient) receive(k *conn, raw []byte) {
	r, err := wire.ParseClientResponse(bytes.Clone(raw))
	if err != nil {
		c.world.fail(checkAnswered, "client %d received something that is not a response: %v", c.number, err)
		return
	}
	c.core.Received(c.world.now, k.id, &r)
	c.runActions()
}
