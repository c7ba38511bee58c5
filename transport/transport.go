// Package transport defines the network between servers. Package tcp implements it for production, and package memnet
// in memory, for tests. If you write your own, check it with package transporttest.
package transport

import (
	"context"
	"errors"

	"github.com/oarlock/oarlock/raft"
)

// Transport carries messages between the servers of a cluster, for all groups of one server. It may lose, repeat, delay
// and reorder messages. It must not change them, and must name the server that sent them.
type Transport interface {
	// Start begins to deliver messages to handler. It is called once, before every other method except Close.
	Start(handler Handler) error

	// Send sends each message to the server with its To and ToStore. It never blocks. If a message cannot be queued, it is
	// dropped, and Handler.Unreachable is called.
	//
	// The receiver is a peer with that id and store, or a peer with that id whose store is not known (zero). If ToStore is
	// zero, it is the peer without a store, or the only peer with that id. A server that is not a peer but has connected
	// to this one receives messages too, at its Local.Address: it may be new, or the peers may be out of date.
	//
	// Send copies the messages, but not the bytes of their blocks: they never change. It may be called from any goroutine.
	// Messages from one goroutine that have the same lane are sent in order.
	Send(messages []raft.Message)

	// SetPeers replaces the list of servers that Send and FetchChunk can reach. It closes connections to servers that are
	// not in the list any more. It may be called from any goroutine.
	//
	// Two peers may have the same id and different stores, while one replaces the other. One peer may be listed with two
	// addresses, while its address changes: use the one that answers. If the store of a peer is zero, accept any store.
	SetPeers(peers []raft.Member)

	// FetchChunk asks a peer for part of a snapshot, and waits for it. The ID and the Store of from select the peer as in
	// Send. Use a separate connection, so that snapshots do not delay entries, votes or heartbeats. Return an error at
	// once if the peer is not connected or the connection is lost: the caller tries again. It may be called from several
	// goroutines at the same time.
	FetchChunk(ctx context.Context, from raft.Member, request ChunkRequest) (Chunk, error)

	// Status returns counters, and the state of the connections to each peer.
	Status() Status

	// Close closes all connections and ends all goroutines. It waits until no method of the handler is running, and calls
	// none afterwards. The handler makes sure that a blocked Receive returns.
	Close() error
}

// Handler receives what a Transport delivers. The server implements it.
type Handler interface {
	// Receive is called with messages of one connection, in order, on a goroutine of that connection. The Transport has
	// set FromStore and FromRun. Receive keeps the blocks of the messages, but not the slice. Several connections call it
	// at the same time. It may block while the server is overloaded, but only for an AppendRequest with blocks: then the
	// Transport stops reading that connection.
	Receive(messages []raft.Message)

	// Unreachable is called when messages to a peer were dropped, or its connection was lost. One call may report several
	// losses. If store is zero, it means every store with the peer's id. Unreachable does not block.
	Unreachable(peer raft.ServerID, store raft.StoreID)

	// ServeChunk answers a peer's FetchChunk. The ID and Store of from name that peer. ServeChunk may wait for the
	// disk. Calls for one connection never overlap. The peer receives the text of an error, which matches
	// ErrChunkRefused.
	ServeChunk(from raft.Member, request ChunkRequest) (Chunk, error)
}

// TroubleHandler is an optional interface of a Handler that wants to know about lasting problems of the network.
type TroubleHandler interface {
	// PeerTrouble is called when a lasting problem with the connections to or from a peer begins or changes. trouble says
	// what is wrong and what to check. It is nil when the problem has ended. PeerTrouble does not block.
	// PeerStatus.Trouble has the same text.
	PeerTrouble(peer raft.ServerID, store raft.StoreID, trouble error)
}

// Local describes the server that a Transport belongs to. The Transport sends this description to other servers when it
// connects.
type Local struct {
	Cluster raft.ClusterID
	Server  raft.ServerID
	Store   raft.StoreID
	Run     raft.RunID
	// Address is where other servers reach this one, at most AddressBytesMax bytes. They use it to answer even
	// if this server is not among their peers. If it is empty, only servers that have this one as a peer can answer.
	Address string
	// ClientAddress is where clients reach this server, if it differs from Address. The other servers pass it on to
	// clients.
	ClientAddress string
	// FrameBytesMax is the largest frame that this server reads. BlockBytesMax is the largest block that it sends. Two
	// servers refuse to connect if one could send blocks that the other cannot read.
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

// VisitTeller is an optional interface of a Transport that knows which servers have connected to it.
type VisitTeller interface {
	// VisitedBy reports whether there is a connection from the server with this id and store, even if it is not a peer. It
	// may be called from any goroutine, and does not block.
	VisitedBy(server raft.ServerID, store raft.StoreID) bool
}

// ChunkRequest asks for part of a snapshot.
type ChunkRequest struct {
	Snapshot raft.SnapshotMeta // the peer must have exactly this snapshot (SnapshotMeta.Same)
	Offset   int64             // the first byte
	BytesMax int               // the maximum length of the answer, which may be shorter
}

// ChunkBytesMax is the largest chunk that a transport carries.
const ChunkBytesMax = 1 << 20

// Chunk is part of a snapshot.
type Chunk struct {
	Offset int64
	Bytes  []byte // the receiver may keep them
	Last   bool   // true for the last chunk of the snapshot
}

// Status has the state of a Transport. Its counters begin when the Transport starts.
type Status struct {
	Peers           []PeerStatus // sorted by id, then by store
	SentMessages    uint64
	SentBytes       uint64
	Received        uint64 // messages
	ReceivedBytes   uint64
	DroppedMessages uint64 // messages that were never sent, because a queue was full or a connection was lost
	QueuedBytes     int64  // now in queues for sending
	QueuedBytesMax  int64  // the maximum of QueuedBytes
	RefusedConns    uint64 // refused connections: invalid data, a different cluster, too many
}

// PeerStatus has the state of the connections to one peer.
type PeerStatus struct {
	ID        raft.ServerID
	Store     raft.StoreID // as in SetPeers; if that was zero, the store that answered last
	Address   string       // if SetPeers listed several, the one in use, or the one used last
	Connected bool         // the connection for votes and heartbeats is open
	Visitor   bool         // the server is not a peer, but has connected to this one
	Error     string       // why it is not connected; otherwise empty
	Trouble   string       // a lasting problem of the network between the two, and what to check; otherwise empty
}

// Errors of FetchChunk and of a closed Transport.
var (
	// ErrUnreachable means that there is no connection to the peer now.
	ErrUnreachable = errors.New("transport: peer is unreachable")
	// ErrChunkRefused means that the peer refused to send the chunk. The text has its reason.
	ErrChunkRefused = errors.New("transport: peer refused the chunk")
	// ErrClosed means that the Transport was closed.
	ErrClosed = errors.New("transport: closed")
)
