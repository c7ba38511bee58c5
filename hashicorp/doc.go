// Package hashicorp runs a state machine that was written for github.com/hashicorp/raft on an oarlock node, and imports
// the data of a stopped cluster of that library. It is a module of its own, so that oarlock does not depend on it.
//
//	machine := hashicorp.NewMachine("orders", fsm)
//	node, err := oarlock.Start(oarlock.Options{ID: hashicorp.ID("node-a"), Dir: dir, Machine: machine.StateMachine()})
//	result, err := machine.Apply(ctx, node, data) // result.Response is what fsm.Apply has returned on this node
//	err = machine.Read(ctx, node, func() { value = fsm.Get(key) })
//
// Apply forwards a command to the leader. [Machine.ApplyAsLeader] fails on any other node, as that library's Apply does.
//
// [Import] turns the old servers' directories into a backup file for oarlock.Restore. Everything else is a method of
// oarlock.Node; docs/go/hashicorp.md maps the calls.
package hashicorp
