// Package transport defines how servers communicate. Package tcp is the production implementation, and package memnet
// is an in-memory implementation for tests. If you write your own implementation, test it with package transporttest.
package transport

import (
	"context"
	"errors"

	"github.com/oarlock/oarlock/raft"
)

// Transport carries messages between the servers of a cluster. All groups on a server share one Transport. It may lose,
// duplicate, delay and reorder messages, but it must not alter them and must identify their sender correctly.
type Transport interface {
	// Start begins delivering messages to handler. It is called once. No method other than Close is called before
	// Start.
	Start(handler Handler) error

	// Send sends each message to the server identified by the message's To and ToStore fields. It never blocks. A
	// message that cannot be queued is dropped, and Handler.Unreachable is called.
	//
	// The receiver is the peer whose id equals To and whose store either equals ToStore or is unknown (zero). If no
	// peer matches, ToStore is zero, and exactly one peer has that id, then that peer is the receiver. A server that is
	// missing from the peer list, because it is new or the list is out of date, may still connect to this one. Send
	// must then reach that server too, at the Local.Address that it sent when it connected.
	//
	// Send copies the messages but not the bytes of their blocks, which are immutable. It may be called from any goroutine.
	// Messages from one goroutine are sent in order within each stream (traffic class): append requests use one stream, and
	// all other messages use another.
	Send(messages []raft.Message)

	// SetPeers replaces the list of servers that Send and FetchChunk can reach. It closes connections to servers that are
	// not in the list any more. It may be called from any goroutine.
	//
	// While a server's store is being replaced, two peers may have the same id but different stores. While a peer's
	// address is changing, the peer may be listed with two addresses; the Transport must use whichever responds. A zero
	// store matches any store.
	SetPeers(peers []raft.Member)

	// FetchChunk requests part of a snapshot from a peer and waits for the response. from.ID and from.Store select the
	// peer, as in Send. Implementations must use a separate connection so that snapshots do not delay entries, votes or
	// heartbeats. If the peer is not connected or the connection is lost, FetchChunk must fail immediately; the caller
	// retries. FetchChunk may be called concurrently.
	FetchChunk(ctx context.Context, from raft.Member, request ChunkRequest) (Chunk, error)

	// Status returns counters, and the state of the connections to each peer.
	Status() Status

	// Close closes all connections and stops all goroutines. It waits for running handler methods to return, and no
	// handler method is called afterwards. The handler is responsible for unblocking any blocked Receive.
	Close() error
}

// Handler receives messages and events from a Transport. The server implements it.
type Handler interface {
	// Receive delivers messages from one connection, in order, on that connection's goroutine. Calls for different
	// connections may run concurrently. The Transport must set FromStore and FromRun before the call. Receive retains
	// the messages' blocks, but not the slice.
	//
	// Receive may block while the server is overloaded, but only on an AppendRequest that carries entries. The
	// Transport stops reading from that connection until Receive returns.
	Receive(messages []raft.Message)

	// Unreachable is called when messages to a peer were dropped or the connection to it was lost. One call may cover
	// several losses. If store is zero, the call applies to all peers with that server id. Unreachable does not block.
	Unreachable(peer raft.ServerID, store raft.StoreID)

	// ServeChunk handles a FetchChunk request from the peer identified by from.ID and from.Store. It may block on disk
	// I/O. Calls for one connection never overlap. If ServeChunk fails, the peer's FetchChunk returns an error that
	// matches ErrChunkRefused and includes the original error text.
	ServeChunk(from raft.Member, request ChunkRequest) (Chunk, error)
}

// ProblemHandler is an optional interface that a Handler implements to be notified of persistent network problems.
type ProblemHandler interface {
	// PeerTrouble is called when a persistent problem with the connections to or from a peer begins, changes or is
	// resolved. The error describes the problem and what to check, or is nil once the problem is resolved. The same text
	// appears in PeerStatus.Trouble. PeerTrouble does not block.
	PeerTrouble(peer raft.ServerID, store raft.StoreID, problem error)
}

// CongestionHandler is an optional interface of a Handler. A Transport that does not call it works too, but on a narrow
// link its large messages can delay heartbeats until there is an election.
type CongestionHandler interface {
	// Congested is called several times a second while a large message from a peer is arriving slowly, and no small ones
	// arrive. It does not block, but may call Send.
	Congested(peer raft.ServerID, store raft.StoreID)
}

// GoneHandler is an optional interface of a Handler. A Transport that does not call it works too, but a failover then takes
// an election timeout.
type GoneHandler interface {
	// PeerGone is called once when no connection from a peer remains, and its machine has refused a new connection. The
	// peer's messages must have been delivered before, and store must not be zero. A false report is safe, but can cause an
	// election if a majority gets it. PeerGone does not block.
	PeerGone(peer raft.ServerID, store raft.StoreID)
}

// Local describes the server that a Transport belongs to. The Transport sends this description to other servers when it
// connects.
type Local struct {
	Cluster raft.ClusterID
	Server  raft.ServerID
	Store   raft.StoreID
	Run     raft.RunID
	// Address is where other servers reach this server. Its maximum length is AddressBytesMax bytes. It lets other
	// servers reply even if this server is not in their peer list. If Address is empty, only servers that list this
	// server as a peer can reply.
	Address string
	// ClientAddress is where clients reach this server, if it differs from Address. The other servers pass it on to
	// clients.
	ClientAddress string
	// FrameBytesMax is the largest frame that this server reads. BlockBytesMax is the largest block of log entries
	// that it sends. A block must fit in one frame, so two servers refuse to connect if either one's largest block does
	// not fit in the other's largest frame.
	FrameBytesMax int
	BlockBytesMax int
}

// AddressBytesMax is the maximum length of Local.Address and Local.ClientAddress.
const AddressBytesMax = 1024

// ClientAddresser is an optional interface of a Transport that learns the client addresses of other servers.
type ClientAddresser interface {
	// ClientAddress returns the Local.ClientAddress of a connected server, or an empty string if it is not known. It may
	// be called from any goroutine, and does not block.
	ClientAddress(server raft.ServerID) string
}

// InboundTracker is an optional interface of a Transport that knows which servers have connected to it.
type InboundTracker interface {
	// VisitedBy reports whether there is an incoming connection from the server with this id and store, even if that
	// server is not a peer. VisitedBy may be called from any goroutine, and does not block.
	VisitedBy(server raft.ServerID, store raft.StoreID) bool
}

// ChunkRequest asks for part of a snapshot.
type ChunkRequest struct {
	Snapshot raft.SnapshotMeta // the snapshot to read; the peer's copy must match exactly (SnapshotMeta.Same)
	Offset   int64             // offset of the first requested byte
	BytesMax int               // maximum number of bytes to return; the chunk may be shorter
}

// ChunkBytesMax is the largest chunk that a transport carries.
const ChunkBytesMax = 1 << 20

// Chunk is part of a snapshot.
type Chunk struct {
	Offset int64
	Bytes  []byte // the chunk's data; the receiver may retain the slice
	Last   bool   // true for the last chunk of the snapshot
}

// Status describes the state of a Transport. Counters are cumulative since the Transport started.
type Status struct {
	Peers           []PeerStatus // sorted by id, then by store
	SentMessages    uint64
	SentBytes       uint64
	Received        uint64 // number of messages received
	ReceivedBytes   uint64
	DroppedMessages uint64 // messages dropped because a queue was full or a connection was lost
	QueuedBytes     int64  // bytes currently in the send queues
	QueuedBytesMax  int64  // upper limit for QueuedBytes
	RefusedConns    uint64 // connections refused for invalid data, a wrong cluster id or a connection limit
}

// PeerStatus describes the connections to one peer.
type PeerStatus struct {
	ID        raft.ServerID
	Store     raft.StoreID // the store passed to SetPeers or, if that was zero, the last store to respond
	Address   string       // the peer's address; if SetPeers listed several, the most recently used
	Connected bool         // the connection for votes and heartbeats is open
	Visitor   bool         // the server is not in the peer list, but has connected to this one
	Error     string       // why the peer is not connected; empty if it is connected
	Trouble   string       // description of a persistent network problem and what to check; empty if none
	// FullRate is the rate, in bytes per second, at which data from the peer has recently arrived while the link was full.
	// It is zero if the link was not full.
	FullRate int64
}

// FetchChunk and a closed Transport return these errors.
var (
	// ErrUnreachable means that there is no connection to the peer now.
	ErrUnreachable = errors.New("transport: peer is unreachable")
	// ErrChunkRefused means that the peer refused to send the chunk. The error message includes the peer's reason.
	ErrChunkRefused = errors.New("transport: peer refused the chunk")
	// ErrClosed means that the Transport was closed.
	ErrClosed = errors.New("transport: closed")
)
