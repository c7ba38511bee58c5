package main

import (
	"cmp"
	"fmt"
	"time"
)

// measureIdleShards compares idle servers before and after they get many shards. A first set creates the catalog.
func measureIdleShards(t *trial, from *checkout) ([][]string, error) {
	n, err := site{t, from, "oarlock"}.startNodes()
	if err != nil {
		return nil, err
	}
	cells := [][]string{{"idle shards", "share of a core, each server", "memory, each server", "each further replica"}}
	length, servers := cmp.Or(t.time, usualPace.time), int64(len(n.servers))
	var m meter
	var previous usage
	for i, count := range []int{1, t.idleShards} {
		if err := n.createShards(fmt.Sprint("set", i), count); err != nil {
			return nil, err
		}
		// New groups are idle only after their first state check. Checks begin after 4 s, at 100 groups a second.
		select {
		case <-time.After(5*time.Second + time.Duration(count)*time.Second/100):
		case <-t.ctx.Done():
			return nil, t.ctx.Err()
		}
		m.settle(n.servers, length/2, 6*length)
		before := m.cpu(n.servers)
		if err := t.profile(length, "", func() error { time.Sleep(length); return nil }); err != nil {
			return nil, err
		}
		now, each := m.usage(n.servers), ""
		if i > 0 {
			each = fmt.Sprintf("%d KiB", (now.residentBytes-previous.residentBytes)/servers/int64(count)>>10)
		}
		share := fmt.Sprintf("%.1f%%", 100*(now.cpu-before).Seconds()/length.Seconds()/float64(servers))
		cells, previous = append(cells, []string{formatCount(float64(i + count)), share, formatMiB(now.residentBytes / servers), each}), now
	}
	return cells, m.err
}
