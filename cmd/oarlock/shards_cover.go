package main

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/text/shell"
)

// refuseShardChange fails if --group names a shard or the catalog, because their membership is managed automatically.
func (g *adminCall) refuseShardChange() error {
	switch {
	case g.group < catalog.Group || !g.cluster.HasCatalog():
		return nil
	case g.group == catalog.Group:
		return fmt.Errorf("group %d is the catalog, which has the members of group 1; leave out --group", g.group)
	}
	return fmt.Errorf("group %d is a shard, and the catalog would undo the change; use `oarlock group move %s %d FROM TO`",
		g.group, shell.Word(g.conf.Path()), g.group)
}

// tally counts equal lines, and keeps the order in which they first appear.
type tally struct {
	lines  []string
	counts map[string]int
}

func (t *tally) add(line string) {
	if t.counts == nil {
		t.counts = make(map[string]int)
	}
	t.counts[line]++
	if t.counts[line] == 1 {
		t.lines = append(t.lines, line)
	}
}

// printShards prints each distinct line once, prefixed with the number of shards that it applies to.
func (t *tally) printShards() {
	for _, line := range t.lines {
		fmt.Fprintf(stdout, "%d shards of %s\n", t.counts[line], line)
	}
}
