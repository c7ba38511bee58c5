//go:build !oarlock_portable

package sockuser

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// defaultOverflowUID is the kernel's default for /proc/sys/kernel/overflowuid.
const defaultOverflowUID = 65534

// userNamespace knows which id the kernel reports for users that have none in a user namespace.
type userNamespace struct {
	proc fs.FS

	mu          sync.Mutex
	loaded      bool
	mapsAll     bool // every user has an id, as outside of containers
	overflowUID int
}

var ownNamespace = userNamespace{proc: os.DirFS("/proc")}

// refuseUnmapped returns ErrUnmapped if uid may stand for several users.
func (n *userNamespace) refuseUnmapped(uid int) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.loaded {
		if err := n.load(); err != nil {
			return err
		}
	}
	if uid == n.overflowUID && !n.mapsAll {
		return ErrUnmapped
	}
	return nil
}

// load fails only for a temporary reason. If a sandbox hides a file, it assumes the default id, and unmapped users.
func (n *userNamespace) load() error {
	overflow, overflowErr := fs.ReadFile(n.proc, "sys/kernel/overflowuid")
	ranges, rangesErr := fs.ReadFile(n.proc, "self/uid_map")
	_, selfErr := fs.Stat(n.proc, "self")
	if err := errors.Join(overflowErr, rangesErr, selfErr); isShortage(err) {
		return fmt.Errorf("reading the user namespace: %w", err)
	}
	n.overflowUID = defaultOverflowUID
	if uid, err := strconv.Atoi(strings.TrimSpace(string(overflow))); err == nil {
		n.overflowUID = uid
	}
	kernelLacksNamespaces := selfErr == nil && errors.Is(rangesErr, fs.ErrNotExist)
	n.mapsAll, n.loaded = kernelLacksNamespaces || countMapped(string(ranges)) == math.MaxUint32, true
	return nil
}

// countMapped adds up the lengths in a uid_map. Each line has an inner id, an outer id and a length (user_namespaces(7)).
func countMapped(ranges string) (count uint64) {
	for line := range slices.Chunk(strings.Fields(ranges), 3) {
		if length, err := strconv.ParseUint(line[len(line)-1], 10, 32); err == nil {
			count += length
		}
	}
	return count
}
