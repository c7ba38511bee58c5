// Package machinetest contains code shared by the two state machine test suites: smtest, which tests a single machine,
// and sim, which simulates clusters.
package machinetest
