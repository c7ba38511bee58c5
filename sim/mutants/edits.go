package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
)

const editsBugsDir = "sim/mutants/edits"

// editViolation matches the failure that test/edits prints when a cluster contradicts the plain value.
var editViolation = regexp.MustCompile(`violation: .{1,100}`)

// searchInEdits runs one round of test/edits with each bug.
func searchInEdits(b builder, bugs []bug) (all error) {
	for i := range bugs {
		overlay, err := b.writeBugOverlay(&bugs[i])
		if err != nil {
			return err
		}
		c := exec.Command(b.goTool, "test", "-count=1", "-vet=off", "./test/edits", "-edits.series=24")
		// Pass the overlay in the environment, because the test compiles the programs itself.
		c.Dir, c.Env = b.root, append(os.Environ(), "OARLOCK_SEED=1", "GOFLAGS="+os.Getenv("GOFLAGS")+" -overlay="+overlay)
		out, err := c.CombinedOutput()
		if found := editViolation.FindAll(out, -1); found != nil {
			fmt.Printf("%s: found in %d rollouts: %s\n", bugs[i].name, len(found), found[0])
		} else {
			all = errors.Join(all, fmt.Errorf("%s: not found:\n%s", bugs[i].name, out), err)
		}
	}
	return all
}
