//go:build !oarlock_portable

package sockuser

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// tableAttempts is how often a socket is searched for. The kernel can skip a row while other sockets open and close.
const tableAttempts = 3

// tableReader finds sockets in /proc/net, for a process that may not use netlink. A scan costs time for each socket of the
// machine, so only one runs at a time, and the next one serves all who have asked meanwhile.
type tableReader struct {
	scanMu sync.Mutex // held during a scan
	mu     sync.Mutex
	next   *tableScan // has not begun yet; may be nil
}

type tableScan struct {
	once   sync.Once
	wanted map[string]bool // the rowKeys of the sockets
	count  int             // the number of sockets
	owners map[string]int
	err    error
}

// owner is a method.
func (r *tableReader) owner(s socket) (uid int, err error) {
	keys := rowKeys(s)
	for range tableAttempts {
		scan := r.join(keys)
		scan.once.Do(func() { r.run(scan) })
		for _, key := range keys {
			if uid, found := scan.owners[key]; found {
				return uid, nil
			}
		}
		if scan.err != nil {
			return 0, scan.err
		}
	}
	return 0, ErrNoOwner
}

func (r *tableReader) join(keys []string) *tableScan {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = &tableScan{wanted: make(map[string]bool), owners: make(map[string]int)}
	}
	r.next.count++
	for _, key := range keys {
		r.next.wanted[key] = true
	}
	return r.next
}

func (r *tableReader) run(scan *tableScan) {
	r.scanMu.Lock()
	defer r.scanMu.Unlock()
	r.mu.Lock()
	r.next = nil
	r.mu.Unlock()
	scan.err = scan.read("/proc/net/tcp")
	if scan.err == nil && len(scan.owners) < scan.count {
		if err := scan.read("/proc/net/tcp6"); !errors.Is(err, fs.ErrNotExist) { // The kernel may lack IPv6.
			scan.err = err
		}
	}
}

// read adds the owners of the wanted sockets from one table, and stops when it has all.
func (t *tableScan) read(path string) error {
	const local, remote, uid, inode = 1, 2, 7, 9 // the columns
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close() //nolint:errcheck // The file was only read.
	rows := bufio.NewScanner(file)
	for len(t.owners) < t.count && rows.Scan() {
		row := strings.Fields(rows.Text())
		if len(row) <= inode || row[inode] == "0" { // A closed socket has no inode, and reports root.
			continue
		}
		if key := row[local] + " " + row[remote]; t.wanted[key] {
			owner, err := strconv.ParseUint(row[uid], 10, 32)
			if err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}
			t.owners[key] = int(owner)
		}
	}
	return rows.Err()
}

// rowKeys returns the addresses of a socket as the tables print them. An IPv6 socket can have an IPv4 connection.
func rowKeys(s socket) []string {
	asIPv6 := func(a netip.AddrPort) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr().As16()), a.Port())
	}
	return []string{column(s.local) + " " + column(s.remote), column(asIPv6(s.local)) + " " + column(asIPv6(s.remote))}
}

func column(a netip.AddrPort) string {
	var text []byte
	for word := range slices.Chunk(a.Addr().AsSlice(), 4) {
		text = fmt.Appendf(text, "%08X", binary.NativeEndian.Uint32(word))
	}
	return fmt.Sprintf("%s:%04X", text, a.Port())
}
