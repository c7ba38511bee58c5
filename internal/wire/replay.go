package wire

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// ReplayNeeds describes the application and versions that a program must implement to execute a backup's entries. It is
// the Data of the step RollbackCanReplay. Call Start for the backup's state, and then Add for each block.
type ReplayNeeds struct {
	Application        string `msgpack:"application"`
	ApplicationVersion string `msgpack:"application_version"`
	// Empty is true if the entries begin at the empty state instead of a snapshot.
	Empty bool `msgpack:"empty"`
	// VersionMin and VersionMax are the lowest and highest application version that the replay needs, to restore a state or
	// to execute an entry. Both are 0 if the replay never calls the state machine. Clients of 0.3.0 send packed versions.
	VersionMin uint64 `msgpack:"version_min"`
	VersionMax uint64 `msgpack:"version_max"`

	active  Rules             // the active rules so far; zero while the group is not finalized
	uploads map[uint64]uint64 // the versions of the states that earlier rollbacks have uploaded, by upload id
}

// Start records the version needed for the backup's initial state. head is the beginning of that state's snapshot stream
// (see SnapshotRules), or empty if the backup starts from the empty state.
func (n *ReplayNeeds) Start(head []byte) {
	if n.Empty = len(head) == 0; !n.Empty {
		n.active = SnapshotRules(head)
		n.need(n.active.Version)
	}
}

// Add records the application versions needed to execute the next block of entries.
func (n *ReplayNeeds) Add(b raft.Block) error {
	for body := range b.Entries() {
		var err error
		switch b.Kind() {
		case raft.KindCommand:
			n.need(n.active.Version)
			return nil
		case raft.KindUpgrade:
			err = n.addUpgrade(body)
		case raft.KindRollback:
			err = n.addRollbackStep(uint64(b.First()), body)
		default:
		}
		if err != nil {
			return fmt.Errorf("entry %d: %w", b.First(), err)
		}
	}
	return nil
}

func (n *ReplayNeeds) addUpgrade(body []byte) error {
	rules, _, err := DecodeUpgrade(body)
	if err == nil {
		n.active = rules
		n.need(n.active.Version)
	}
	return err
}

func (n *ReplayNeeds) addRollbackStep(index uint64, body []byte) error {
	s, err := DecodeRollback(body)
	if version, begun := n.uploads[s.Upload]; err == nil && s.Op == RollbackFinish && begun {
		n.need(version)
	}
	if err != nil || s.Op != RollbackBegin {
		return err
	}
	var state RollbackState
	if err := DecodeClientValue(s.Data, &state); err != nil {
		return err
	}
	if n.uploads == nil {
		n.uploads = make(map[uint64]uint64)
	}
	n.uploads[index] = UnpackVersion(state.Version, n.active.Version).Version
	return nil
}

func (n *ReplayNeeds) need(version uint64) {
	version = max(version, 1)
	if n.VersionMin == 0 || version < n.VersionMin {
		n.VersionMin = version
	}
	n.VersionMax = max(n.VersionMax, version)
}

// ActiveLevel returns the level of rules after the last added block.
func (n *ReplayNeeds) ActiveLevel() uint64 { return n.active.Level }

// ActiveVersion returns the packed version that is active after the last added block, or 0 if the group is not
// finalized. RollbackState.Version uses the same convention.
func (n *ReplayNeeds) ActiveVersion() uint64 { return n.active.PackedVersion() }
