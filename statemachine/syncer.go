package statemachine

// DurableSyncer is an optional interface for a Durable state machine whose state is too large to be copied regularly.
// The server then takes no snapshots in order to compact its log. It calls SyncDurable instead, and deletes the entries
// that the state machine has made durable. It still calls Snapshot when a member, a backup, a rollback or an operator
// needs one, and deletes the file afterwards. See docs/build/large-states.md.
//
// The state machine's storage is then this server's only copy of the state. If it is lost, the server fetches the state
// from another member. The interface has no effect on a state machine that is not Durable.
type DurableSyncer interface {
	// SyncDurable syncs all completed ApplyDurable and RestoreDurable transactions to disk, including those from earlier
	// process runs that Load has reported. The argument is the index that the last transaction stored. Once SyncDurable has
	// succeeded, Load must return at least that state, even after a power failure.
	//
	// Like the other methods, SyncDurable is never called concurrently with ApplyDurable, so commands wait for it. The
	// server calls it after about 16 MiB of commands, which keeps each call short. No snapshot is open during the
	// call, except in a Streamer. If SyncDurable returns an error, the replica stops and keeps its log.
	SyncDurable(through uint64) error
}
