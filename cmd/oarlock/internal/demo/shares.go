package demo

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

const (
	demoUnevenMax = 0.1
	// demoLeadersWait is how long to wait for the leaders to be balanced again, in case a stall of the machine has caused
	// elections.
	demoLeadersWait = time.Minute
	sharesTimeout   = 2 * time.Second
	shareBarWidth   = 48
)

// serverShare holds the number of shards that a server hosts and leads. The counts come from the server itself, not from
// the catalog.
type serverShare struct {
	server            raft.ServerID
	replicas, leaders int
	down              bool
}

// countShares asks the given servers for their shards.
func (c *cluster) countShares(ctx context.Context, servers []raft.ServerID) []serverShare {
	ctx, cancel := context.WithTimeout(ctx, sharesTimeout)
	defer cancel()
	shares := make([]serverShare, len(servers))
	for i, id := range servers {
		status, err := c.client.ServerStatus(ctx, c.address(id))
		shares[i] = serverShare{server: id, down: err != nil}
		for _, g := range status.Groups {
			if g.Group > catalog.Group {
				shares[i].replicas++
			}
			if g.Group > catalog.Group && g.Role == raft.RoleLeader.String() {
				shares[i].leaders++
			}
		}
	}
	return shares
}

// bar returns a line of a bar chart: the shards that the server leads, followed by its other replicas.
func (s serverShare) bar(shards int) string {
	if s.down {
		return fmt.Sprintf("server %d   not running", s.server)
	}
	width := func(n int) int { return min(shareBarWidth, (n*shareBarWidth+shards-1)/shards) }
	led, held := width(s.leaders), width(s.replicas)
	return fmt.Sprintf("server %d   %s%s%s %4d replicas, leads %d", s.server,
		strings.Repeat("█", led), strings.Repeat("░", held-led), strings.Repeat(" ", shareBarWidth-held), s.replicas, s.leaders)
}

// unevenness returns the largest deviation of any server from an even share, as a fraction of that share. An even share
// need not be a whole number, so rounding it up or down counts as no deviation. Neither does one more or fewer leader: a server
// can pass a shard's leadership only to a member of that shard.
func unevenness(shares []serverShare, shards int) (replicas, leaders float64) {
	deviation := func(n, total int, allowed float64) float64 {
		even := float64(total) / float64(len(shares))
		return max(0, float64(n)-math.Ceil(even)-allowed, math.Floor(even)-allowed-float64(n)) / even
	}
	for _, s := range shares {
		replicas = max(replicas, deviation(s.replicas, demoReplicas*shards, 0))
		leaders = max(leaders, deviation(s.leaders, shards, 1))
	}
	return replicas, leaders
}

// checkShares prints each server's replica and leader counts, and fails unless they are balanced.
func (d *shardsDemo) checkShares(ctx context.Context) error {
	var servers []raft.ServerID
	for _, p := range d.cluster.processes {
		servers = append(servers, p.member.ID)
	}
	var replicas, leaders float64
	isEven := func() bool {
		d.shares = d.cluster.countShares(ctx, servers)
		replicas, leaders = unevenness(d.shares, d.count)
		return max(replicas, leaders) <= demoUnevenMax && !slices.ContainsFunc(d.shares, func(s serverShare) bool { return s.down })
	}
	even := isEven()
	for began := time.Now(); !even && time.Since(began) < demoLeadersWait && clock.Sleep(ctx, time.Second); {
		even = isEven()
	}
	d.view.print("", "")
	for _, s := range d.shares {
		d.view.printLine("%s", s.bar(d.count))
	}
	slowest := d.load.takeSlowest()
	d.slowest = max(d.slowest, slowest)
	d.view.print("2", "\n             %s keys written; the slowest write of this step took %s", formatCount(d.load.Written()), formatMillis(slowest))
	if !even {
		return fmt.Errorf("a server is %.0f%% from an even share of the replicas, and %.0f%% from an even share of the leaders; "+
			"the limit is %.0f%%", 100*replicas, 100*leaders, 100*demoUnevenMax)
	}
	return nil
}

// showShares keeps redrawing the servers' shares until stop is called. It does nothing unless the output is a terminal.
func (d *shardsDemo) showShares(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var drawing sync.WaitGroup
	load := d.load // nil in the first step
	drawing.Go(func() {
		for d.view.tty && clock.Sleep(ctx, 200*time.Millisecond) {
			lines := []string{""}
			for _, s := range d.cluster.countShares(ctx, []raft.ServerID{1, 2, 3, 4, 5}) {
				lines = append(lines, "             "+s.bar(d.count))
			}
			if load != nil {
				lines = append(lines, "", fmt.Sprintf("  %8s   %s keys written", d.view.elapsed(), formatCount(load.Written())))
			}
			if ctx.Err() == nil {
				d.view.showPanel(lines)
			}
		}
	})
	return func() {
		cancel()
		drawing.Wait()
		d.view.clearProgress()
	}
}
