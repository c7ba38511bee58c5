package statemachine

// Kind creates the state machines of shards. A server is given only shards of the kinds that it has registered. The
// functions may be called concurrently for different groups. See docs/build/shards.md.
type Kind struct {
	// New returns a new state machine for this server's replica of a shard. The server calls it after every start, and when
	// a shard moves here. If New fails, the server reports a problem and retries later. If the state machine is an
	// io.Closer, the server closes it when it is no longer used.
	New func(GroupInfo) (StateMachine, error)
	// Drop deletes storage that a state machine keeps outside GroupInfo.Dir, after the shard has left this server. It may
	// be called more than once, or for a shard that has no storage. Drop may be nil.
	Drop func(GroupInfo) error
}

// GroupInfo identifies one shard.
type GroupInfo struct {
	ID    uint64 // the id of the shard's Raft group, which the cluster never uses again
	Set   string // the name of the shard set
	Kind  string
	Shard int // the shard's number within its set, from 0 to Count - 1
	Count int
	// Dir is a path in the server's data directory for this replica's own storage. The server does not create the
	// directory, but deletes it when the shard leaves. It is empty if the server has no data directory.
	Dir string `msgpack:"-"`
}
