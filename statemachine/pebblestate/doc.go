// Package pebblestate is a state machine for states that are larger than memory. It keeps sorted keys and values in a
// Pebble database. The application writes one function that executes a command in a transaction, and one that reads:
//
//	machine, err := pebblestate.Open("data/state", pebblestate.Options{
//		Name: "notes",
//		Apply: func(tx *pebblestate.Tx, entry statemachine.Entry) []byte {
//			key, text, _ := bytes.Cut(entry.Command, []byte("="))
//			tx.Set(key, text)
//			return nil
//		},
//		Query: func(view *pebblestate.View, key []byte) ([]byte, error) {
//			text, _ := view.Get(key)
//			return text, nil
//		},
//	})
//	node, err := oarlock.Open("cluster.toml", 1, machine)
//
// Close the machine after the node. Snapshots, restores, the state hash and restarts need no code. The server copies the
// database only when a member or a backup needs it (docs/build/large-states.md).
//
// The methods of Tx and View return no errors. If the disk fails or a file is damaged, they stop the replica, so that a
// local failure never becomes the result of a command.
package pebblestate
