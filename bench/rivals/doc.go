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
	// Retries returns how many operations were tried again, because the leader had changed or was busy.
	Retries() uint64
	// Applied returns how many commands each member has applied or restored. A member added by Join is listed last.
	Applied() []uint64
	// Snapshot has the members store a snapshot and drop the log before it.
	Snapshot() error
	// Join starts an empty fourth member and adds it to the cluster. It does not wait for the member to catch up.
	Join() error
	// Close stops the members.
	Close() error
}

// Options are the same for all libraries.
type Options struct {
	// KeepLog disables automatic snapshots, so that a restart replays the whole log.
	KeepLog bool
	// StateBytes is the size of a snapshot.
	StateBytes int64
	// Election is the minimum election timeout. Zero selects the value that the library's documentation recommends.
	Election time.Duration
}

// members is how many there are before one joins.
const members = 3

// startTimeout is ample for an election and for a replay of some million commands.
const startTimeout = 2 * time.Minute

// addresses returns where the members listen: the same again when a directory is opened again, because most libraries
// store the addresses.
func addresses(dir string) (all []string, err error) {
	path := filepath.Join(dir, "addresses.json")
	content, err := os.ReadFile(path)
	if err == nil {
		return all, json.Unmarshal(content, &all)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for range members + 1 {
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

// memberDir is the directory of member i, which begins at 0.
func memberDir(dir string, i int) string { return filepath.Join(dir, fmt.Sprint("member-", i+1)) }

// await asks again until done, which may be told why it takes so long.
func await(what string, done func() error) error {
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
