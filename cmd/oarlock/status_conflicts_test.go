package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// The cluster started with one server and has grown. That server is formatted again with its original configuration
// file, which lists no other server that init could ask.
func TestStatusDetectsTwoClustersWithTheSameID(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	old := filepath.Join(filepath.Dir(c.path), "old.toml")
	require.NoError(t, c.conf.Clone().Write(old))
	c.join(2)
	c.join(3)
	oarlock(t, "member", "add", c.path, "2", "3").succeeds(t)
	c.nodes[1].kill()
	c.reformat(1)
	eventually(t, "one of the others leads", func() error {
		_, code := c.statusNotes()
		if code != 0 {
			return fmt.Errorf("exit status %d", code)
		}
		return nil
	})
	full := c.path
	c.path = old
	c.start(1)
	c.path = full
	eventually(t, "status says so", func() error {
		notes, code := c.statusNotes()
		other := notes["2"] + notes["3"]
		if code != exitFailed || !containsAll(notes["1"], "there are 2 histories", "servers [1]", "servers [2 3]") ||
			!containsAll(other, "there are 2 histories") || strings.Contains(notes["1"]+other, "replace") {
			return fmt.Errorf("exit status %d, notes %q", code, notes)
		}
		return nil
	})
	oarlock(t, "status", c.path).fails(t, exitFailed, "the servers of "+c.path+" may have diverged into two histories", "NOTE")
	c.nodes[1].kill()
	notes, code := c.statusNotes()
	require.Zero(t, code)
	require.NotContains(t, notes["2"]+notes["3"], "lead")
}
