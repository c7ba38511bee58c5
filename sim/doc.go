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
// The clusters run the production code of replicas and clients in virtual time, with a simulated network, disk and
// clock. Everything in a cluster depends only on its seed, so the seed of a failure reproduces it.
package sim
