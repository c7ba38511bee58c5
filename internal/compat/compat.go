// Package compat lists the releases, and tests the current code against the encodings and the data that they wrote.
// README.md describes all tests of the releases.
package compat

import (
	_ "embed" // for the list of releases
	"strings"
)

// releases has a line for each release, oldest first: its version and its commit. The scripts read the file too.
//
//go:embed releases.txt
var releases string

// Releases returns the versions of all releases, oldest first.
func Releases() (versions []string) {
	for line := range strings.Lines(releases) {
		versions = append(versions, strings.Fields(line)[0])
	}
	return versions
}

// Level returns the level of rules at which a release starts a new cluster.
func Level(version string) uint64 {
	switch version {
	case "0.1.0", "0.2.0":
		return 0
	case "0.3.0":
		return 1
	case "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0":
		return 2
	default:
		return 3
	}
}
