// Package rivals runs other Raft libraries so that the benchmark can compare oarlock with them. Each cluster has three
// members in one process, which use loopback TCP and real files. Each library is configured as its documentation
// recommends, and comments cite the source of each setting. All libraries sync a write on a majority of the members
// before acknowledging it.
package rivals

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Cluster is three members in this process. Propose and Query may be called from any goroutine.
type Cluster interface {
	// Propose returns when the command was applied.
	Propose(command []byte) error
	// Query returns when a linearizable read was answered.
	Query() error
	// Retries returns the number of operations that were retried because the leader had changed or was busy.
	Retries() uint64
	// Applied returns how many commands each member has applied or restored. A member added by Join is listed last.
	Applied() []uint64
	// Snapshot makes the members take a snapshot and compact their logs.
	Snapshot() error
	// Join starts an empty fourth member and adds it to the cluster. It does not wait for the member to catch up.
	Join() error
	// Close stops the members.
	Close() error
}

// Options holds the settings that all libraries support.
type Options struct {
	// KeepLog disables automatic snapshots, so that a restart replays the whole log.
	KeepLog bool
	// StateBytes is the size of a snapshot.
	StateBytes int64
	// Election is the minimum election timeout. Zero selects the value that the library's documentation recommends.
	Election time.Duration
}

// initialMembers is the size of a cluster before Join.
const initialMembers = 3

// startTimeout leaves ample time for an election and for replaying several million commands.
const startTimeout = 2 * time.Minute

// loadAddresses returns the members' listen addresses. A reopened directory gets the same addresses again, because most
// libraries store them.
func loadAddresses(dir string) (all []string, err error) {
	path := filepath.Join(dir, "addresses.json")
	content, err := os.ReadFile(path)
	if err == nil {
		return all, json.Unmarshal(content, &all)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for range initialMembers + 1 {
		l, err := net.Listen("tcp", OwnLoopback()+":0")
		if err != nil {
			return nil, err
		}
		defer l.Close() //nolint:errcheck // nobody has connected
		all = append(all, l.Addr().String())
	}
	if content, err = json.Marshal(all); err != nil {
		return nil, err
	}
	return all, errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(path, content, 0o600))
}

// OwnLoopback returns a loopback address derived from the process id. Other processes and outgoing connections are
// unlikely to use it, so a restarted member finds its previous port still free.
func OwnLoopback() string {
	id := os.Getpid()
	return fmt.Sprintf("127.%d.%d.%d", 1+id>>16&0x3f, id>>8&0xff, 1+id&0x7f)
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
