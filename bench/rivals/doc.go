// Package rivals runs other Raft libraries so that the benchmark can compare oarlock with them. Each cluster has three
// members in one process, which use loopback TCP and real files. Each library is configured as its documentation
// recommends, or faster, and comments give the reasons. All libraries sync a write on a majority of the members before
// acknowledging it.
package rivals

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"
)

// Cluster is three members in this process. Propose and Query may be called from any goroutine.
type Cluster interface {
	// Propose returns when the command was applied.
	Propose(command []byte) error
	// Query returns when a linearizable read was answered. ctx must have a deadline.
	Query(ctx context.Context) error
	// AwaitLeader directs later calls to the current leader. A former leader would forward them, which is slower.
	AwaitLeader() error
	// Retries returns the number of operations that were retried because the leader had changed or was busy.
	Retries() uint64
	// Close stops the members.
	Close() error
}

const memberCount = 3

// startTimeout leaves ample time for an election.
const startTimeout = time.Minute

var hostsUsed atomic.Uint32

// FreeAddresses returns loopback addresses whose ports are free. The host depends on the process and the call, so that
// nothing else takes a port before its server starts.
func FreeAddresses(n int) (all []string, err error) {
	id := os.Getpid()
	host := fmt.Sprintf("127.%d.%d.%d", 1+id>>8&0x7f, id&0xff, 1+hostsUsed.Add(1)%254)
	for range n {
		l, listenErr := net.Listen("tcp", host+":0")
		if listenErr != nil {
			return nil, listenErr
		}
		defer func() { err = errors.Join(err, l.Close()) }()
		all = append(all, l.Addr().String())
	}
	return all, nil
}

// memberDir returns the directory of the member with the zero-based index i.
func memberDir(dir string, i int) string { return filepath.Join(dir, fmt.Sprint("member-", i+1)) }

// waitUntil calls done until it returns nil. After a timeout, waitUntil returns the last error.
func waitUntil(what string, done func() error) error {
	deadline := time.Now().Add(startTimeout)
	for {
		err := done()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s: timed out after %s: %w", what, startTimeout, err)
		}
		time.Sleep(time.Millisecond)
	}
}
