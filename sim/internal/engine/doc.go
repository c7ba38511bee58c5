// Package engine is the simulator of replicas and clients. Its tests run it with its own state machine, and package sim
// runs it with a user's (user_check.go).
//
// The simulator runs the production code of replicas and clients in virtual time, with a simulated network, disk, clock
// and state machine. Everything happens on one goroutine, one event after another, and depends only on the seed:
//
//	plan := engine.NewPlan(seed)
//	result := engine.Run(plan, engine.RunOptions{})
//	if result.Failure != nil {
//		plan, result = engine.Shrink(plan, result, 200)
//	}
//
// A run has two phases. In the first, faults are injected, and after every step the replicas are checked against the
// rules in checks.go. About 40% of runs also change the membership, and time some faults to hit a particular stage of
// the change (admin_request.go, operator.go). Some runs roll groups back to backups (rollback.go), upgrade and downgrade
// the application (upgrade.go), have witnesses (witness.go), or receive the messages of another cluster (rival.go).
//
// In the second phase, the recovery phase, the faults end. The group must then elect a leader, complete any membership
// change, answer every call, and have every acknowledged command on every member. Then one server may get a defect that
// the servers' own state checks must find (state_checks.go). At the end, the clients' histories must be linearizable.
//
// Some runs have slow links and disks throughout (environment.go, link.go). Half of those have a steady load in place of
// the two phases, and check that the cluster makes progress without wasting bandwidth (load.go).
//
// Hosts have numbers in addition to the ids of their servers, because two hosts can have servers with the same id.
//
// The server's goroutines, sockets and Pebble are not simulated. docs/dev/testing.md names the tests that cover them.
package engine
