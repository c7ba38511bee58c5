package pebblestate_test

import (
	"bytes"
	"fmt"
	"log"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

func Example() {
	machine, err := pebblestate.Open("state", pebblestate.Options{
		Name: "notes",
		Apply: func(tx *pebblestate.Tx, entry statemachine.Entry) []byte {
			key, text, _ := bytes.Cut(entry.Command, []byte("="))
			tx.Set(key, text)
			return nil
		},
		Query: func(view *pebblestate.View, key []byte) ([]byte, error) {
			if text, found := view.Get(key); found {
				return text, nil
			}
			return nil, statemachine.NotYet(string(key))
		},
		FS: vfs.NewMem(),
	})
	if err != nil {
		log.Fatal(err)
	}
	// A program passes the machine to oarlock.Open. A test can call it directly.
	machine.Apply(statemachine.Entry{Command: []byte("monday=rain")})
	for _, key := range []string{"monday", "tuesday"} {
		text, err := machine.Query([]byte(key))
		fmt.Printf("%q %v\n", text, err)
	}
	fmt.Println(machine.Close())
	// Output:
	// "rain" <nil>
	// "" the query has no answer yet
	// <nil>
}
