package clientcore

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// directoryMax limits the servers that a directory remembers beyond those that the cluster reports.
const directoryMax = 1024

// Directory is a client's one list of servers. Its core, its multiplexer and the calls that open their own connection all
// record here what servers report. It prefers one address for each server, so that a server with several names gets one
// connection. It is safe for concurrent use, and takes no other lock.
type Directory struct {
	configured []string
	byID       map[raft.ServerID]string // Options.ByID
	version    atomic.Uint64            // incremented whenever the addresses that the methods return may change
	// usesAllMembers is set once a call of Client.Group's clients has enabled discovery. See Core.enableDiscoveryFor.
	usesAllMembers atomic.Bool
	guard          *remote.HistoryGuard

	mu         sync.Mutex
	cluster    raft.ClusterID
	members    []wire.ClientAddress       // the latest member list
	reached    map[raft.ServerID]string   // the address at which each server has responded
	reported   map[raft.ServerID][]string // each server's addresses according to the cluster's member list
	identified map[string]bool            // addresses whose server is known
	failed     map[string]bool            // addresses whose latest connection attempt has failed
	cached     []string                   // the cached result of Directory.All, or nil
}

// NewDirectory returns a directory that knows only the addresses in o.
func NewDirectory(o Options) *Directory {
	d := &Directory{
		cluster: o.Cluster, configured: AppendNew(nil, o.Addresses...), byID: o.ByID, reached: make(map[raft.ServerID]string),
		reported: make(map[raft.ServerID][]string), identified: make(map[string]bool), failed: make(map[string]bool),
	}
	for _, id := range slices.Sorted(maps.Keys(o.ByID)) {
		d.configured, d.identified[o.ByID[id]] = AppendNew(d.configured, o.ByID[id]), true
	}
	d.guard = remote.NewHistoryGuard(d.configured, d.All)
	d.noteChange()
	return d
}

// Guard returns the guard that keeps all of the client's connections to one history of the cluster.
func (d *Directory) Guard() *remote.HistoryGuard { return d.guard }

// AppendNew appends the addresses that the list lacks.
func AppendNew(list []string, addresses ...string) []string {
	for _, address := range addresses {
		if address != "" && !slices.Contains(list, address) {
			list = append(list, address)
		}
	}
	return list
}

func (d *Directory) noteChange() {
	d.cached = nil
	d.version.Add(1)
}

// isOutsider reports whether a server omits itself from its member list. It was removed, so its list no longer changes.
func isOutsider(hello *wire.ClientHello) bool {
	return hello.Server != 0 && len(hello.Members) > 0 &&
		!slices.ContainsFunc(hello.Members, func(m wire.ClientAddress) bool { return m.ID == hello.Server })
}

// noteHello records a response to hello that checkHello has accepted.
func (d *Directory) noteHello(address string, hello *wire.ClientHello) {
	d.mu.Lock()
	defer d.mu.Unlock()
	copy(d.cluster[:], hello.Cluster)
	id := raft.ServerID(hello.Server)
	if old := d.reached[id]; old == "" || d.failed[old] || d.failed[address] || !d.identified[address] {
		d.reached[id], d.identified[address] = address, true
		delete(d.failed, address)
		d.noteChange()
	}
	d.addMembers(hello.Members)
}

// NoteMembers records a member list that has arrived on a separate connection, unless it is from a different cluster.
func (d *Directory) NoteMembers(cluster raft.ClusterID, members []wire.ClientAddress) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cluster.IsZero() || d.cluster == cluster {
		d.cluster = cluster
		d.addMembers(members)
	}
}

// addMembers records a member list. It keeps the servers that the list omits, because the list may be out of date.
func (d *Directory) addMembers(members []wire.ClientAddress) {
	if len(d.identified) > directoryMax+len(members) {
		clear(d.reached)
		clear(d.reported)
		clear(d.identified)
		clear(d.failed)
	}
	if len(members) > 0 && !slices.Equal(d.members, members) {
		d.members = members
		d.noteChange()
	}
	reported := make(map[raft.ServerID][]string)
	for _, m := range members {
		reported[raft.ServerID(m.ID)] = AppendNew(reported[raft.ServerID(m.ID)], m.Address)
	}
	for id, addresses := range reported {
		if !slices.Equal(d.reported[id], addresses) {
			d.reported[id] = addresses
			d.noteChange()
		}
		for _, one := range addresses {
			d.identified[one] = true
		}
	}
}

func (d *Directory) noteFailure(address string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.failed[address] {
		d.failed[address] = true
		d.noteChange()
	}
}

// appendServer appends a server's addresses in order of preference, up to the first address that has not failed.
func (d *Directory) appendServer(list []string, id raft.ServerID) []string {
	for _, address := range append([]string{d.byID[id], d.reached[id]}, d.reported[id]...) {
		list = AppendNew(list, address)
		if address != "" && !d.failed[address] {
			break
		}
	}
	return list
}

// Candidates returns the addresses at which the given servers may be, or nil if none is known. It includes configured
// addresses whose server id is unknown, because the client may be unable to reach the addresses in the member list.
func (d *Directory) Candidates(servers []raft.ServerID) (list []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, id := range servers {
		list = d.appendServer(list, id)
	}
	for _, address := range d.configured {
		if len(list) > 0 && !d.identified[address] && !d.failed[address] {
			list = AppendNew(list, address)
		}
	}
	return list
}

// All returns the addresses of all servers, the configured ones first. The caller must not change the list.
func (d *Directory) All() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cached == nil {
		list := slices.Clone(d.configured)
		for _, id := range slices.Sorted(maps.Keys(d.reported)) {
			list = d.appendServer(list, id)
		}
		for _, id := range slices.Sorted(maps.Keys(d.reached)) {
			list = d.appendServer(list, id)
		}
		d.cached = slices.Clip(list)
	}
	return d.cached
}

// reachedAt returns the address at which a server has responded, or "".
func (d *Directory) reachedAt(id raft.ServerID) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.reached[id]
}

// WithMembers appends the configured addresses, and then those of the latest member list.
func (d *Directory) WithMembers(list []string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	list = AppendNew(list, d.configured...)
	for _, m := range d.members {
		list = AppendNew(list, m.Address)
	}
	return list
}

// recent returns the latest member list. Because that may be out of date, it fills the result up to count entries with
// other servers, the highest ids first.
func (d *Directory) recent(count int) []wire.ClientAddress {
	d.mu.Lock()
	defer d.mu.Unlock()
	list := slices.Clone(d.members)
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(d.reported))) {
		for _, address := range d.reported[id] {
			if m := (wire.ClientAddress{ID: uint64(id), Address: address}); len(list) < count && !slices.Contains(list, m) {
				list = append(list, m)
			}
		}
	}
	return list
}
