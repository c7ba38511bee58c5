package client

import (
	"maps"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// directoryMax limits the servers that a directory remembers beyond those that the cluster reports.
const directoryMax = 1024

// directory knows the addresses of the servers, for all groups of a multiplexer. It prefers one address for each server, so
// that a server with several names gets one connection.
type directory struct {
	version    uint64 // incremented whenever the addresses that the methods return may change
	configured []string
	learned    []string                   // the parent client's addresses; used until a server reports the members
	byID       map[raft.ServerID]string   // Options.Addresses
	reached    map[raft.ServerID]string   // the address at which each server has responded
	reported   map[raft.ServerID][]string // each server's addresses according to the cluster's member list
	identified map[string]bool            // addresses whose server is known
	failed     map[string]bool            // addresses whose latest connection attempt has failed
	cached     []string                   // the cached result of directory.all, or nil
	tried      int
}

func newDirectory(o coreOptions) directory {
	d := directory{
		version: 1, configured: appendNew(nil, o.Addresses...), byID: o.ByID, reached: make(map[raft.ServerID]string),
		reported: make(map[raft.ServerID][]string), identified: make(map[string]bool), failed: make(map[string]bool),
	}
	for _, id := range slices.Sorted(maps.Keys(o.ByID)) {
		d.configured, d.identified[o.ByID[id]] = appendNew(d.configured, o.ByID[id]), true
	}
	return d
}

// appendNew appends the addresses that the list lacks.
func appendNew(list []string, addresses ...string) []string {
	for _, address := range addresses {
		if address != "" && !slices.Contains(list, address) {
			list = append(list, address)
		}
	}
	return list
}

func (d *directory) noteChange() { d.version, d.cached = d.version+1, nil }

// noteHello records the addresses in a response to hello. It keeps servers that the response omits, because the response
// may be out of date.
func (d *directory) noteHello(address string, hello *wire.ClientHello) {
	if len(d.identified) > directoryMax+len(hello.Members) {
		clear(d.reached)
		clear(d.reported)
		clear(d.identified)
		clear(d.failed)
	}
	id := raft.ServerID(hello.Server)
	if old := d.reached[id]; old == "" || d.failed[old] || d.failed[address] || !d.identified[address] {
		d.reached[id], d.identified[address] = address, true
		delete(d.failed, address)
		d.noteChange()
	}
	reported := make(map[raft.ServerID][]string)
	for _, m := range hello.Members {
		reported[raft.ServerID(m.ID)] = appendNew(reported[raft.ServerID(m.ID)], m.Address)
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

func (d *directory) noteFailure(address string) {
	if !d.failed[address] {
		d.failed[address] = true
		d.noteChange()
	}
}

// appendServer appends a server's addresses in order of preference, up to the first address that has not failed.
func (d *directory) appendServer(list []string, id raft.ServerID) []string {
	for _, address := range append([]string{d.byID[id], d.reached[id]}, d.reported[id]...) {
		if list = appendNew(list, address); address != "" && !d.failed[address] {
			break
		}
	}
	return list
}

// candidates returns the addresses at which the given servers may be, or nil if none is known. It includes configured
// addresses whose server id is unknown, because the client may be unable to reach the addresses in the member list.
func (d *directory) candidates(servers []raft.ServerID) (list []string) {
	for _, id := range servers {
		list = d.appendServer(list, id)
	}
	for _, address := range d.configured {
		if len(list) > 0 && !d.identified[address] && !d.failed[address] {
			list = appendNew(list, address)
		}
	}
	return list
}

// all returns the addresses of all servers, the configured ones first. The caller must not change the list.
func (d *directory) all() []string {
	if d.cached == nil {
		list := slices.Clone(d.configured)
		for _, id := range slices.Sorted(maps.Keys(d.reported)) {
			list = d.appendServer(list, id)
		}
		if len(d.reported) == 0 {
			list = appendNew(list, d.learned...)
		}
		d.cached = slices.Clip(list)
	}
	return d.cached
}

// nextUntried returns the next address, cycling through all of them.
func (d *directory) nextUntried() string {
	d.tried++
	return d.all()[d.tried%len(d.all())]
}

// learn copies the addresses that the parent client's core knows, because the configured servers may be gone by now.
func (d *directory) learn(c *core) {
	maps.Copy(d.reached, c.addressByID)
	for _, address := range c.addressByID {
		d.identified[address] = true
	}
	d.learned = slices.Clone(c.addresses)
}
