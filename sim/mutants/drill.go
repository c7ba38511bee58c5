package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

const (
	drillBugsDir = "sim/mutants/drill"
	// drillVerdict is the text with which the drill reports a wrong state. Any other failure has not found the bug.
	drillVerdict = "the ledger contradicts this state"
)

// searchWithDrill builds real servers with each bug, and runs the drill of cmd/oarlock on them until it reports a wrong
// state. The drill chooses its operations as it always does.
func searchWithDrill(o options, b builder, bugs []bug) (all error) {
	for i := range bugs {
		overlay, err := b.writeOverlay(&bugs[i])
		if err != nil {
			return err
		}
		c := exec.Command(o.goTool, "test", "./cmd/oarlock", "-vet=off", "-count=1", "-timeout=0", "-v", "-run=TestDrill$")
		// The test builds the command, so the overlay must be in the environment.
		c.Dir, c.Env = b.root, append(os.Environ(), fmt.Sprintf("GOFLAGS=%s '-overlay=%s'", os.Getenv("GOFLAGS"), overlay),
			"OARLOCK_DRILL="+o.drill.String(), "OARLOCK_DRILL_APP=kv")
		out, err := c.CombinedOutput()
		var seed, verdict, result string
		for line := range strings.Lines(string(out)) {
			if _, rest, ok := strings.Cut(line, "OARLOCK_DRILL_SEED="); ok {
				seed = strings.TrimSpace(rest)
			} else if verdict == "" && strings.Contains(line, drillVerdict) {
				verdict = strings.TrimSpace(line)
			} else if rest, ok := strings.CutPrefix(line, "--- FAIL: TestDrill "); ok {
				result = strings.TrimSpace(rest)
			}
		}
		switch {
		case verdict != "":
			fmt.Printf("%s: found with seed %s %s\n    %s\n", bugs[i].name, seed, result, verdict)
		case err != nil:
			all = errors.Join(all, fmt.Errorf("%s: the drill has failed for another reason: %w\n%s", bugs[i].name, err, out))
		default:
			all = errors.Join(all, fmt.Errorf("%s: not found in %s with seed %s", bugs[i].name, o.drill, seed))
		}
	}
	return all
}
