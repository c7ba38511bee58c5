package catalog

import (
	"errors"
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Command changes the catalog. Repeating a command is harmless. An operator's command sets one of the fields Create to
// Discard. A server's command sets any of the other fields.
type Command struct {
	Create *Create `msgpack:"create,omitempty"`
	Delete *Delete `msgpack:"delete,omitempty"`
	Drain  *Drain  `msgpack:"drain,omitempty"`
	Move   *Move   `msgpack:"move,omitempty"`
	Pause  *bool   `msgpack:"pause,omitempty"`

	Recover *Recover     `msgpack:"recover,omitempty"`
	Publish raft.GroupID `msgpack:"publish,omitempty"` // makes a Recovering group Active
	Discard raft.GroupID `msgpack:"discard,omitempty"` // deletes a Retired group

	// Servers set the following fields. The catalog skips any update that is out of date. The sender then sees that the
	// state has not changed, and decides again.
	Servers  *Servers    `msgpack:"servers,omitempty"`
	Register *Register   `msgpack:"register,omitempty"`
	Reach    *Reach      `msgpack:"reach,omitempty"`
	Place    []Placement `msgpack:"place,omitempty"`
	Reports  []Report    `msgpack:"reports,omitempty"`
	Releases []Release   `msgpack:"releases,omitempty"`
}

// Create adds a set. It succeeds without a change if the set exists with the same settings.
type Create struct {
	Name     string `msgpack:"name"`
	Kind     string `msgpack:"kind"`
	Count    int    `msgpack:"count"`
	Replicas int    `msgpack:"replicas"`
	// Missing makes the shards begin without groups, so that only a recovery starts them. Send it only to a catalog at
	// level 2: release 0.3.0 skips such a command.
	Missing bool `msgpack:"missing,omitempty"`
}

// Delete deletes a set with all its data. ID must match too, so that a newer set with the same name is not deleted.
type Delete struct {
	Name string       `msgpack:"name"`
	ID   raft.GroupID `msgpack:"id"`
}

// Drain begins to move everything away from a server. With Cancel, the server takes replicas again.
type Drain struct {
	Server raft.ServerID `msgpack:"server"`
	Cancel bool          `msgpack:"cancel"`
}

// Move is an operator's request to move a group's replica from server From to server To. If From is 0, To must already
// have a replica, and becomes the preferred leader.
type Move struct {
	Group raft.GroupID  `msgpack:"group"`
	From  raft.ServerID `msgpack:"from"`
	To    raft.ServerID `msgpack:"to"`
}

// Servers copies the committed membership of the default group.
type Servers struct {
	Cluster raft.ClusterID `msgpack:"cluster"`
	Index   raft.Index     `msgpack:"index"`
	Members []Server       `msgpack:"members"` // only the fields Store, Address and Voter are used
}

// Register is a server's report of its zone and the kinds of state machine that it can run.
type Register struct {
	Store Store    `msgpack:"store"`
	Zone  string   `msgpack:"zone"`
	Kinds []string `msgpack:"kinds"`
}

// Reach lists the servers that the catalog's leader cannot reach.
type Reach struct {
	Down []raft.ServerID `msgpack:"down"`
}

// Placement sets the wanted servers and the preferred leader of a group. It is ignored if the group's record has changed
// since Revision. If the group is Creating and already has members, it is deleted, and the shard gets a new group.
type Placement struct {
	_msgpack struct{} `msgpack:",as_array"` //nolint:unused // The encoder reads the tag.

	Group    raft.GroupID
	Revision uint64
	Wanted   []raft.ServerID
	Leader   raft.ServerID
}

// Report is a leader's statement of its group's committed membership. The first one makes the group Active.
type Report struct {
	_msgpack struct{} `msgpack:",as_array"` //nolint:unused // The encoder reads the tag.

	Group        raft.GroupID
	Leader       raft.ServerID
	Members      []Store
	MembersIndex raft.Index
	At           wire.Position
}

// Release is a leaver's confirmation that it has erased its replica. It is ignored if the group's record has changed
// since Revision. For a deleted group, Revision 0 always matches, because a deletion is final.
type Release struct {
	_msgpack struct{} `msgpack:",as_array"` //nolint:unused // The encoder reads the tag.

	Group    raft.GroupID
	Revision uint64
	Store    Store
}

// Result is the outcome of a Command. If Code is not empty, nothing was changed.
type Result struct {
	Code    string `msgpack:"code,omitempty"`
	Message string `msgpack:"message,omitempty"`
}

// The errors of commands. Package client documents the first three.
var (
	ErrNoSet     error = wire.UsageError("oarlock: no such shard set")
	ErrSetExists error = wire.UsageError("oarlock: the shard set exists with other settings")
	ErrPlacement error = wire.UsageError("oarlock: cannot place the shards")
	// ErrEarly means that servers have yet to report their kinds. A retry may succeed. It matches ErrPlacement.
	ErrEarly = fmt.Errorf("%w yet", ErrPlacement)
)

// codes maps the values of Result.Code to errors. If an error matches several elements, the first is used.
var codes = []struct {
	name string
	err  error
}{{"no_set", ErrNoSet}, {"exists", ErrSetExists}, {"early", ErrEarly}, {"placement", ErrPlacement}, {"malformed", wire.ErrMalformed}}

func resultOf(err error) Result {
	for _, c := range codes {
		if errors.Is(err, c.err) {
			return Result{Code: c.name, Message: strings.TrimPrefix(err.Error(), c.err.Error()+": ")}
		}
	}
	return Result{}
}

// Err returns the error of the command, or nil.
func (r Result) Err() error {
	for _, c := range codes {
		if c.name == r.Code {
			return fmt.Errorf("%w: %s", c.err, r.Message)
		}
	}
	if r.Code != "" {
		return fmt.Errorf("%w: %s", ErrPlacement, r.Message)
	}
	return nil
}

// CheckName returns an error unless name is valid for a set or a kind. The argument what, "shard set" or "kind", appears
// in the error.
func CheckName(what, name string) error {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"
	if name == "" || len(name) > NameBytesMax || strings.Trim(name, allowed) != "" || name[0] == '.' || name[0] == '-' {
		return fmt.Errorf("%w: the name of a %s must have 1 to %d letters, digits, dots, hyphens and underscores, and must not "+
			"begin with a dot or a hyphen: %.80q", wire.ErrMalformed, what, NameBytesMax, name)
	}
	return nil
}

// Validate returns an error for the first invalid setting.
func (c Create) Validate() error {
	switch {
	case c.Count < 1 || c.Count > CountMax:
		return fmt.Errorf("%w: a set must have 1 to %d shards, not %d", wire.ErrMalformed, CountMax, c.Count)
	case c.Replicas != 3 && c.Replicas != 5:
		return fmt.Errorf("%w: a shard must have 3 or 5 replicas, not %d", wire.ErrMalformed, c.Replicas)
	}
	if err := CheckName("shard set", c.Name); err != nil {
		return err
	}
	return CheckName("kind", c.Kind)
}
