package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
)

// searchInWorld builds test/world with each bug, and lets it try new seeds with the bug's moves until one fails. Only a
// failure of the bug's rule counts.
func searchInWorld(o options, b builder, bugs []bug) (all error) {
	for i := range bugs {
		overlay, err := b.writeBugOverlay(&bugs[i])
		if err != nil {
			return err
		}
		c := exec.Command("sh", "scripts/world.sh")
		c.Dir, c.Env = b.root, append(os.Environ(), "GO="+o.goTool, "BUG_OVERLAY="+overlay, "LONG="+o.world.String(), "ONLY="+bugs[i].finder)
		out, err := c.CombinedOutput()
		expected := regexp.MustCompile(`(?m)^seed \d+ FAILED: [^:]*: ` + regexp.QuoteMeta(bugs[i].rule) + `: .*`)
		switch found := expected.Find(out); {
		case found != nil:
			fmt.Printf("%s: %s\n", bugs[i].name, found)
		case err != nil:
			all = errors.Join(all, fmt.Errorf("%s: the test has failed for another reason: %w\n%s", bugs[i].name, err, out))
		default:
			all = errors.Join(all, fmt.Errorf("%s: not found in %s:\n%s", bugs[i].name, o.world, out))
		}
	}
	return all
}
