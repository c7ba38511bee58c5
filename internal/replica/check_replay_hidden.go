package replica

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
)

// replayedHiddenProblem names the problem of a replay that has given other second hashes.
const replayedHiddenProblem = "replayed hidden data"

// compareHidden compares the second hashes after a replay that has given the stored state hash. Another build may compute
// other second hashes for a correct state (design/hidden-data.md#where-it-is-compared).
func (c *replayChecks) compareHidden(got, want wire.CheckHash) {
	if typeName := got.Hidden.DifferingType(want.Hidden); got.Build == want.Build && typeName != "" {
		c.r.checks.reportProblem(replayedHiddenProblem, fmt.Errorf("after a restart, the same program has other data behind the "+
			"pointers in %s: its commands depend on something outside the log, or that type's encoding loses data; %s", typeName, dismissAdvice))
	}
}

// dismissHidden ends that report. It forgets the stored second hashes, or the next start would report them again.
func (c *replayChecks) dismissHidden() {
	c.r.checks.setProblem(replayedHiddenProblem, nil)
	for i := range c.record.Hashes {
		if h := &c.record.Hashes[i]; h.Hidden != nil {
			h.Hidden, c.writeAt = nil, 0
		}
	}
}
