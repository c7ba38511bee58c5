// Package sim tests a state machine in simulated clusters whose servers crash, lose messages and restore snapshots.
//
// Use Check in a test, after the state machine has passed package smtest:
//
//	func TestMachine(t *testing.T) {
//		sim.Check(t, func() statemachine.StateMachine { return New() }, smtest.Options{
//			Examples: [][]byte{[]byte("put a 1"), []byte("delete a")},
//		}, sim.Clusters{})
//	}
//
// CheckMachine returns a report instead, and CheckClusters runs only the clusters. docs/build/tests.md describes what
// they find and how to read a failure.
//
// # The simulator
//
// The rest of the package is public only for oarlock's own use. Its existing API stays available, but will not grow.
//
// The simulator runs the production code of replicas and clients in virtual time, with a simulated network, disk, clock
// and state machine. Everything happens on one goroutine, one event after another, and depends only on the seed:
//
//	plan := sim.NewPlan(seed)
//	result := sim.Run(plan, sim.RunOptions{})
//	if result.Failure != nil {
//		plan, result = sim.Shrink(plan, result, 200)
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
package sim
