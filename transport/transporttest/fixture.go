package transporttest

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// waitTimeout is how long the suite waits for an expected event. A working transport needs only a fraction of it.
const waitTimeout = time.Minute

// retryPause is the interval at which the suite polls. It resends messages after every third poll, because a transport
// may drop them.
const retryPause = 10 * time.Millisecond

const (
	frameBytesMax = 2 << 20
	blockBytesMax = 1 << 20
)

// fixture holds the network and the servers of one check.
type fixture struct {
	network Network
	members []raft.Member
	servers []*server
	lastRun raft.RunID
}

// server is a transport together with its handler.
type server struct {
	transport.Transport
	*handler
	local  transport.Local
	member raft.Member
}

// open starts a server without adding it to any peer list.
func (c *fixture) open(id raft.ServerID) (*server, error) { return c.openStore(id, storeOf(id)) }

// openStore is like open, but uses the given store instead of the default one for the id.
func (c *fixture) openStore(id raft.ServerID, store raft.StoreID) (*server, error) {
	c.lastRun++
	local := transport.Local{
		Cluster: raft.ClusterID{1: 0xcc}, Server: id, Store: store, Run: c.lastRun,
		FrameBytesMax: frameBytesMax, BlockBytesMax: blockBytesMax,
	}
	t, address, err := c.network.Open(local)
	if err != nil {
		return nil, fmt.Errorf("cannot open a transport for server %d: %w", id, err)
	}
	s := &server{Transport: t, handler: newHandler(), local: local, member: raft.Member{ID: id, Store: store, Address: address}}
	c.servers = append(c.servers, s)
	c.members = slices.DeleteFunc(c.members, func(m raft.Member) bool { return m.ID == id && m.Store == store })
	c.members = append(c.members, s.member)
	return s, t.Start(s.handler)
}

// openPair starts servers 1 and 2 as peers of each other.
func (c *fixture) openPair() (a, b *server, err error) {
	if a, err = c.open(1); err != nil {
		return nil, nil, err
	}
	if b, err = c.open(2); err != nil {
		return nil, nil, err
	}
	c.setAllPeers()
	return a, b, nil
}

// setAllPeers gives every server the list of all members.
func (c *fixture) setAllPeers() {
	for _, s := range c.servers {
		s.SetPeers(c.members)
	}
}

// close closes all transports and the network. It first unblocks the handlers, as a real server would.
func (c *fixture) close() (err error) {
	for _, s := range c.servers {
		s.release()
	}
	for _, s := range c.servers {
		closed := make(chan error, 1)
		go func() { closed <- s.Close() }()
		select {
		case failed := <-closed:
			err = errors.Join(err, failed)
		case <-time.After(waitTimeout):
			return errors.Join(err, fmt.Errorf("Close of server %d did not return", s.local.Server))
		}
	}
	return errors.Join(err, c.network.Close())
}

func storeOf(id raft.ServerID) raft.StoreID { return raft.StoreID{0: 0x50, 15: byte(id)} }

// retryUntil repeats again(), with pauses, until done() is true. It returns an error after waitTimeout.
func retryUntil(what string, again func(), done func() bool) error {
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	ticker := time.NewTicker(retryPause)
	defer ticker.Stop()
	for {
		again()
		for range 3 { // Poll a few times before repeating, because most events happen within one pause.
			if done() {
				return nil
			}
			select {
			case <-deadline.C:
				return fmt.Errorf("timed out after %s waiting for %s", waitTimeout, what)
			case <-ticker.C:
			}
		}
	}
}

func doNothing() {}

// connect sends heartbeats from a to b until one arrives, so that later messages are not dropped during the handshake.
func connect(a, b *server) error {
	return retryUntil(fmt.Sprintf("a heartbeat from server %d to reach server %d", a.local.Server, b.local.Server),
		func() { a.Send([]raft.Message{heartbeat(a, b, 1)}) },
		func() bool { return b.count(raft.MessageHeartbeatRequest) > 0 })
}

// connectEntries is like connect, but for the stream that carries append requests.
func connectEntries(a, b *server) error {
	return retryUntil(fmt.Sprintf("an append from server %d to reach server %d", a.local.Server, b.local.Server),
		func() { a.Send([]raft.Message{emptyAppend(a, b)}) },
		func() bool { return b.count(raft.MessageAppendRequest) > 0 })
}

func heartbeat(a, b *server, round raft.Round) raft.Message {
	return raft.Message{
		Type: raft.MessageHeartbeatRequest, Group: 1, From: a.local.Server, To: b.local.Server, Term: 3, Round: round, Time: 5,
	}
}

func emptyAppend(a, b *server) raft.Message {
	return raft.Message{
		Type: raft.MessageAppendRequest, Group: 1, From: a.local.Server, To: b.local.Server, Term: 3,
		PrevIndex: 8, PrevTerm: 2, First: 9, Next: 9, Commit: 7,
	}
}

// appendOf returns an append request with one entry of the given size.
func appendOf(a, b *server, index raft.Index, size int) raft.Message {
	m := emptyAppend(a, b)
	m.PrevIndex, m.First, m.Next = index-1, index, index+1
	m.Blocks = []raft.Block{blockOf(index, size)}
	return m
}

func blockOf(index raft.Index, size int) raft.Block {
	body := make([]byte, size)
	for i := range body {
		body[i] = byte(i*7) + byte(index)
	}
	buf := raft.AppendEntry(make([]byte, raft.BlockHeaderSize, raft.BlockHeaderSize+size+5), body)
	return raft.NewBlock(raft.BlockMeta{Group: 1, First: index, Count: 1, Term: 3, Kind: raft.KindCommand, Time: 4, Chain: 99}, buf)
}

// handler records what a transport delivers.
type handler struct {
	mu              sync.Mutex
	messages        []raft.Message
	unreachable     map[raft.Member]int // unreachable counts the reports by id and store.
	closed          bool                // After closed is set, any call of the handler is an error.
	callsAfterClose int

	receiveHook func([]raft.Message) // receiveHook, if set, is called before messages are recorded.
	chunkHook   func(raft.Member, transport.ChunkRequest) (transport.Chunk, error)

	released    chan struct{} // released is closed when hooks must stop blocking.
	releaseOnce sync.Once
}

func newHandler() *handler {
	return &handler{unreachable: make(map[raft.Member]int), released: make(chan struct{})}
}

func (h *handler) release() { h.releaseOnce.Do(func() { close(h.released) }) }

func (h *handler) Receive(messages []raft.Message) {
	h.mu.Lock()
	receiving := h.receiveHook
	h.mu.Unlock()
	if receiving != nil {
		receiving(messages)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		h.callsAfterClose++
	}
	h.messages = append(h.messages, messages...)
}

func (h *handler) Unreachable(peer raft.ServerID, store raft.StoreID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		h.callsAfterClose++
	}
	h.unreachable[raft.Member{ID: peer, Store: store}]++
}

func (h *handler) ServeChunk(from raft.Member, request transport.ChunkRequest) (transport.Chunk, error) {
	h.mu.Lock()
	serving := h.chunkHook
	if h.closed {
		h.callsAfterClose++
	}
	h.mu.Unlock()
	if serving == nil {
		return transport.Chunk{}, errors.New("this server has no snapshots")
	}
	return serving(from, request)
}

// onReceive sets a function that Receive calls before it records the messages.
func (h *handler) onReceive(f func([]raft.Message)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.receiveHook = f
}

func (h *handler) onChunk(f func(raft.Member, transport.ChunkRequest) (transport.Chunk, error)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.chunkHook = f
}

// received returns the recorded messages of one type.
func (h *handler) received(typ raft.MessageType) (list []raft.Message) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range h.messages {
		if m.Type == typ {
			list = append(list, m)
		}
	}
	return list
}

func (h *handler) count(typ raft.MessageType) int { return len(h.received(typ)) }

func (h *handler) clearRecords() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.messages = nil
	clear(h.unreachable)
}

// unreachableCount returns how often a server id was reported as unreachable, with any store.
func (h *handler) unreachableCount(peer raft.ServerID) (count int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for who, n := range h.unreachable {
		if who.ID == peer {
			count += n
		}
	}
	return count
}

// unreachableStoreCount returns how often the id and store of s were reported as unreachable.
func (h *handler) unreachableStoreCount(s *server) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.unreachable[raft.Member{ID: s.local.Server, Store: s.local.Store}]
}
