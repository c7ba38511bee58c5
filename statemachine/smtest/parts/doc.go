// Package parts contains code shared by the two state machine test suites: smtest, which tests a single machine, and
// sim, which simulates clusters. Users of those suites do not need to import it.
package parts
