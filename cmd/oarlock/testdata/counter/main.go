// Command counter has a counter in group 1, and one in each shard of the kind "counter". Tests make its faulty releases by
// edits.
//
// Usage: counter node CONFIG ID
package main

import (
	"fmt"

	"github.com/oarlock/oarlock"
)

const (
	groupStep = 1
	shardStep = 1
)

type counter struct{ Total int }

func newCounter(step int) oarlock.StateMachine {
	model := oarlock.NewModel(&counter{}, func(c *counter, _ oarlock.Entry, steps int) (int, error) {
		c.Total += steps * step
		return c.Total, nil
	})
	model.Query = func(c *counter, _ []byte) ([]byte, error) { return fmt.Append(nil, c.Total), nil }
	return model.New()
}

func main() {
	newShard := func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return newCounter(shardStep), nil }
	serveWithKinds(newCounter(groupStep), map[string]oarlock.Kind{"counter": {New: newShard}})
}
