package revocation

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

var names = []string{"app", "laptop", "board"}

// machine is a server with its disk, its file of revoked names, and its clock.
type machine struct {
	id       raft.ServerID
	disk     *disk
	copies   []disk // earlier states of the disk
	file     map[string]int
	skew     time.Duration
	isCutOff bool

	keeper   *Keeper // nil while the server is down
	exchange *Exchange
	planAt   time.Time
}

type packet struct {
	from, to   *machine
	notice     wire.RevocationNotice
	isResponse bool
	at         time.Time
}

// cluster runs the exchange in virtual time. Its oracle is revoked: what the operator has last said about each name.
type cluster struct {
	t        *testing.T
	random   *rand.Rand
	now      time.Time
	machines []*machine
	packets  []packet
	sent     int
	revoked  map[string]bool
}

const (
	tick       = 10 * time.Millisecond
	latencyMax = 150 * time.Millisecond
	skewMax    = time.Second
)

func (c *cluster) links(m *machine) (links []transport.PeerStatus) {
	for _, other := range c.machines {
		if link := (transport.PeerStatus{ID: other.id, Connected: connects(m, other)}); other != m {
			if other.keeper == nil {
				link.Error = "refused"
			}
			links = append(links, link)
		}
	}
	return links
}

func connects(a, b *machine) bool {
	return a.keeper != nil && b.keeper != nil && !a.isCutOff && !b.isCutOff
}

func (c *cluster) start(m *machine) {
	var err error
	m.keeper, err = Open(m.disk, BytesMax)
	require.NoError(c.t, err)
	require.NoError(c.t, m.keeper.ReadLines(c.now.Add(m.skew), m.file, WrittenWhileStopped))
	m.exchange, m.planAt = NewExchange(m.keeper), c.now
	m.keeper.OnChange(func() { m.planAt = c.now })
}

func (c *cluster) send(from, to *machine, notice wire.RevocationNotice, isResponse bool) {
	c.sent++
	c.packets = append(c.packets, packet{from, to, notice, isResponse, c.now.Add(time.Duration(c.random.Int64N(int64(latencyMax))))})
}

func (c *cluster) run(duration time.Duration) {
	for end := c.now.Add(duration); c.now.Before(end); c.now = c.now.Add(tick) {
		packets := c.packets
		c.packets = nil
		for _, p := range packets {
			if p.at.After(c.now) {
				c.packets = append(c.packets, p)
			} else if connects(p.from, p.to) {
				c.deliver(p)
			}
		}
		for _, m := range c.machines {
			if m.keeper != nil && !c.now.Before(m.planAt) {
				c.plan(m)
			}
		}
	}
}

func (c *cluster) deliver(p packet) {
	response, err := p.to.exchange.Receive(c.now, p.from.id, &p.notice)
	require.NoError(c.t, err)
	p.to.planAt = c.now
	if !p.isResponse {
		c.send(p.to, p.from, response, true)
	}
}

func (c *cluster) plan(m *machine) {
	m.keeper.ForgetLines(m.file, func(string) bool { return false })
	require.NoError(c.t, m.keeper.Save())
	asks, pause := m.exchange.Plan(c.now, c.links(m))
	m.planAt = c.now.Add(pause)
	for _, ask := range asks {
		c.send(m, c.machines[ask.To.ID-1], ask.Notice, false)
	}
}

// settle repairs everything, and requires that all servers then have the operator's list, and are quiet.
func (c *cluster) settle() {
	for _, m := range c.machines {
		m.isCutOff = false
		if m.keeper == nil {
			c.start(m)
		}
	}
	c.run(3 * time.Second)
	for _, m := range c.machines {
		require.Nil(c.t, m.exchange.Hold())
		require.Equal(c.t, slices.Sorted(maps.Keys(c.revoked)), slices.Sorted(slices.Values(m.keeper.View().List.Revoked())), "server %d", m.id)
	}
	c.sent = 0
	c.run(askPauseMax)
	perRound := 2 * len(c.machines) * (len(c.machines) - 1)
	require.Less(c.t, c.sent, 2*perRound, "the period may have the end of one round, and all of the next")
}

// revoke revokes a name on one server, by the command or by a line.
func (c *cluster) revoke(m *machine, name string) {
	if c.random.IntN(2) == 0 {
		require.NoError(c.t, m.keeper.Revoke(c.now.Add(m.skew), []string{name}))
	} else {
		m.file[name]++
		require.NoError(c.t, m.keeper.ReadLines(c.now.Add(m.skew), m.file, WrittenNow))
	}
	require.NoError(c.t, m.keeper.Save())
	c.revoked[name] = true
}

// disturb harms a server, whose list the others have.
func (c *cluster) disturb(m *machine) {
	m.copies = append(m.copies, *m.disk)
	switch c.random.IntN(6) {
	case 0:
		m.isCutOff = true
	case 1:
		m.keeper = nil
	case 2:
		m.keeper, m.disk = nil, new(disk)
	case 3:
		m.keeper, m.disk.isDamaged = nil, true
	case 4:
		delete(m.file, names[c.random.IntN(len(names))])
	case 5: // The file lies on the same disk.
		m.keeper, m.disk = nil, new(m.copies[c.random.IntN(len(m.copies))])
		stored, _, err := readRecord(m.disk)
		require.NoError(c.t, err)
		m.file = make(map[string]int)
		maps.Copy(m.file, stored.Lines)
	}
	c.run(2 * pollPauseMax)
}

// rejoin brings a server back to a leader. From the leader's first message on, it must not serve what the leader refuses.
func (c *cluster) rejoin(m, leader *machine) {
	if m.keeper == nil {
		m.isCutOff = c.random.IntN(2) == 0
		c.start(m)
		c.run(time.Duration(c.random.IntN(3)) * time.Second)
	}
	m.isCutOff = false
	if !m.exchange.IsHeard(leader.id) && m.exchange.NoteMessage(c.now, &raft.Message{Type: raft.MessageAppendRequest, From: leader.id}) {
		m.planAt = c.now
	}
	for range holdMax / tick {
		if view := m.keeper.View(); m.exchange.Hold() == nil && view.Damage == nil {
			require.Subset(c.t, view.List.Revoked(), leader.keeper.View().List.Revoked(), "server %d", m.id)
		}
		c.run(tick)
	}
	require.Nil(c.t, m.exchange.Hold(), "the wait ends with the answer")
}

func TestServersAgreeWithTheOperatorThroughFaultsAndNeverServeAnOldList(t *testing.T) {
	seed := testcluster.Seed(t)
	for run := range uint64(20) {
		c := &cluster{t: t, random: rand.New(rand.NewPCG(seed, run)), now: time.Unix(2e9, 0), revoked: make(map[string]bool)}
		for id := range raft.ServerID(2 + c.random.IntN(3)) {
			skew := time.Duration(c.random.Int64N(int64(2*skewMax))) - skewMax
			c.machines = append(c.machines, &machine{id: id + 1, disk: new(disk), file: make(map[string]int), skew: skew})
		}
		for range 20 {
			c.settle()
			order, name := c.random.Perm(len(c.machines)), names[c.random.IntN(len(names))]
			victim, leader := c.machines[order[0]], c.machines[order[1]]
			c.disturb(victim)
			if c.random.IntN(2) == 0 {
				leader.keeper.Lift([]string{name})
				delete(c.revoked, name)
				c.run(2 * skewMax)
			}
			if c.random.IntN(2) == 0 {
				c.revoke(leader, name)
			} else if victim.keeper != nil && c.random.IntN(2) == 0 { // It may not know the lift.
				c.revoke(victim, name)
			}
			c.run(3 * latencyMax)
			c.rejoin(victim, leader)
		}
	}
}
