// Package parts contains code shared by the two state machine test suites: smtest, which tests a single machine, and
// sim, which simulates clusters.
//
// This package is public only for oarlock's own use. Its API is frozen: nothing will be removed or added.
package parts
