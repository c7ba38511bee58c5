package statemachine

// Streamer is an optional interface for a DurableSyncer. If the machines of both servers implement it, a member restores
// the leader's snapshot while the leader writes it, and neither server stores a snapshot file. See docs/build/large-states.md.
//
// A transfer can take hours, and can break off at any byte. So the state machine promises more than a Durable one:
//
//   - RestoreDurable reads its reader to the end, and changes nothing before it has the last byte. If the reader fails,
//     it returns an error, and the machine continues with its previous state.
//   - In a ConcurrentQuerier, Query may run while RestoreDurable has not read the last byte. It answers from the previous
//     state, although SetVersion and SetSchema have announced the new one.
//   - Several snapshots may be open at once, and during any other call. A WriteTo that waits for its writer delays
//     nothing else.
type Streamer interface {
	// StreamingMachine returns its receiver. The server streams only if that is the machine that it was given. A type
	// that embeds a Streamer therefore inherits no promise, and must have a method of its own to make it.
	StreamingMachine() StateMachine
}
