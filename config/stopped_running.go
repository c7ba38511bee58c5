package config

import (
	"context"
	"sync"

	"github.com/oarlock/oarlock/raft"
)

// Running returns the Members that still answer as servers of this cluster, with or without TLS. It takes a few seconds
// at most, and needs no certificate. It does not find servers that cannot be reached from this machine.
func (s *Stopped) Running(ctx context.Context) (running []raft.Member) {
	answers := make([]bool, len(s.Members))
	var probes sync.WaitGroup
	for i, m := range s.Members {
		probes.Go(func() { // a data directory does not record whether its cluster uses TLS
			answers[i] = showsCertificateOf(ctx, tcpNetwork{}, m.Address, s.Cluster) || answersAs(ctx, tcpNetwork{}, m.Address, s.Cluster)
		})
	}
	probes.Wait()
	for i, m := range s.Members {
		if answers[i] {
			running = append(running, m)
		}
	}
	return running
}
