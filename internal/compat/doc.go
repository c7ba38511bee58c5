// Package compat holds the tests that compare the public Go types with those of the released versions. It has no code
// of its own. scripts/released.sh runs the examples of the releases, and scripts/compatible.sh compares their APIs.
package compat
