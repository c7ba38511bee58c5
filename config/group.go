package config

import (
	"fmt"
	"path/filepath"
	"sync"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// Group describes an additional Raft group, beyond the default group that OpenServer starts.
type Group struct {
	ID           raft.GroupID
	StateMachine statemachine.StateMachine
	// Founders are the group's initial voters. Each must appear in Config.Members, and each must use the same Founders
	// list. A server that is not in Founders waits until it is added to the group.
	Founders []raft.ServerID
	// New declares that the group has never existed. It matters only for a store created by FormatJoining or Restore.
	// Such a store might replace a lost disk, so by default its server waits to be added to the group, even if Founders
	// lists it. With New, the server takes part in the bootstrap instead. Never set New for a group that existed before
	// the store was created.
	New bool
}

// GroupOptions returns the options to pass to OpenGroup on member m's server. They contain the configured timing and
// limits. As a side effect, GroupOptions marks the data directory as containing several groups. Repair refuses to
// repair a directory with this mark.
func (c *Config) GroupOptions(m Member, g Group) (server.GroupOptions, error) {
	o := c.ServerOptions(m, g.StateMachine).Group
	o.ID, o.Founders = g.ID, nil
	var founders []raft.Member
	for _, id := range g.Founders {
		founder, err := c.Member(id)
		if err != nil {
			return o, fmt.Errorf("initial members of group %d: %w", g.ID, err)
		}
		if containsMember(founders, id) {
			return o, fmt.Errorf("config: initial members of group %d: server %d is listed twice", g.ID, id)
		}
		founders = append(founders, raft.Member{ID: id, Address: founder.Address})
	}
	if err := c.admitGroup(m, g.ID); err != nil {
		return o, err
	}
	joins, err := c.joins(m)
	if containsMember(founders, m.ID) && (!joins || g.New) {
		o.Founders = sortedByID(founders)
	}
	return o, err
}

// marking keeps groups that are opened at the same time from writing the same file.
var marking sync.Mutex

// admitGroup protects an additional group from repairs, which would bring back only the default group.
func (c *Config) admitGroup(m Member, id raft.GroupID) error {
	if id == raft.DefaultGroup {
		return nil
	}
	if c.Log.Repair {
		return c.wrong("log.repair", "repair supports only the default group: set this key to false to open group %d", id)
	}
	if c.Log.Kind == LogMemory {
		return nil
	}
	marking.Lock()
	defer marking.Unlock()
	path := filepath.Join(c.DataDir(m), groupsName)
	if marked, err := exists(path); marked || err != nil {
		return err
	}
	return writeDurably(path, "This store has several groups. `oarlock repair` does not replace it.\n")
}
