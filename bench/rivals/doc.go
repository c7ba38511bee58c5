// Package rivals runs other Raft libraries so that the benchmark can compare oarlock with them. Each cluster has three
// members, which use loopback TCP and real files. Each library is configured as its documentation recommends, or faster,
// and comments give the reasons. All libraries sync a write on a majority of the members before acknowledging it.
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

// Cluster is the part of a cluster that runs in this process. Only the process of member 1 may call Propose, Query and
// AwaitLeader. Propose and Query may be called from any goroutine.
type Cluster interface {
	// Propose returns when the command was applied.
	Propose(command []byte) error
	// Query returns when a linearizable read was answered. ctx must have a deadline.
	Query(ctx context.Context) error
	// AwaitLeader returns when this process has the leader. A follower would forward the calls, which is slower.
	AwaitLeader() error
	// Retries returns the number of operations that were retried because the leader had changed or was busy.
	Retries() uint64
	// Close stops the members in this process.
	Close() error
}

// MemberCount is the size of every cluster. The members' ids begin at 1.
const MemberCount = 3

// callingMember is the id of the member whose process makes the calls.
const callingMember = 1

var errNotLeader = errors.New("the leader is not in this process")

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

// Dial connects to a member whose process may not have started yet.
func Dial(address string) (conn net.Conn, err error) {
	err = waitUntil("connecting to "+address, func() (err error) {
		conn, err = net.Dial("tcp", address)
		return err
	})
	return conn, err
}

// MemberDir returns the directory of a member.
func MemberDir(dir string, id uint64) string { return filepath.Join(dir, fmt.Sprint("member-", id)) }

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
		time.Sleep(10 * time.Millisecond)
	}
}
