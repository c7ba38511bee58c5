// Package backup reads and writes backups. A backup is a single file or stream that contains one group's state and the
// metadata that identifies it. A backup set contains one such backup for each of several groups. Use
// client.Client.Backup to back up a running cluster, and config.Config.Restore to create the first server of a new
// cluster from a backup. docs/spec/formats.md describes the format.
package backup

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Info describes a backup.
type Info struct {
	Cluster raft.ClusterID
	Server  raft.ServerID // the server from which the backup was taken
	Taken   time.Time     // when the backup started, by that server's clock
	// History tells apart clusters that were created separately with the same id, as client.GroupStatus.History does.
	// It is empty if it was not recorded.
	History string `json:",omitempty" msgpack:",omitempty"`
	// Application and Version name the program that was backed up. They are empty unless its state machine implements
	// statemachine.Identified.
	Application, Version string
	// Unnamed is true if the application is known to have no name. If Unnamed is false and Application is empty, the
	// name was not recorded, and every application may restore the backup.
	Unnamed bool
	// Snapshot describes the saved state: its group, the last entry it includes, and the membership at that entry.
	// Snapshot.Index is 0 if the backup starts from an empty state machine and contains the log from the first entry.
	Snapshot raft.SnapshotMeta
	// Last is the index of the last log entry in the backup. It equals Snapshot.Index unless log entries follow the
	// snapshot. Every state from Snapshot.Index to Last can be restored.
	Last raft.Index
	// Moments links log indexes to wall times, in log order. It is set only if the backup includes log entries. See
	// IndexAt.
	Moments []Moment
	// Revocations is the encoded list of the cluster's revoked names, which a restore puts into force. Only the default group has it.
	Revocations []byte `json:"-" msgpack:"-"`
	// Bytes is the size of the backup. It is set once the backup has been completely written or read.
	Bytes int64
	// Parts is set only for a backup set, and describes its groups in ascending order. The fields above, except Bytes,
	// are then those of the first part. Missing lists the groups that a partial set lacks.
	Parts   []Info    `json:",omitempty" msgpack:",omitempty"`
	Missing []Missing `json:",omitempty" msgpack:",omitempty"`
	// Catalog is true if the cluster has a catalog of shards, which is then one of the parts. Shards lists the shard sets.
	// Deleted names the shard sets that were deleted during the backup; no other field mentions them.
	Catalog bool       `json:",omitempty" msgpack:",omitempty"`
	Shards  []ShardSet `json:",omitempty" msgpack:",omitempty"`
	Deleted []string   `json:",omitempty" msgpack:",omitempty"`
	// LacksShards is true if the backup holds only the default group of a cluster that has a catalog of shards. The metadata
	// does not show that, so only a restore sets it, and a SetReader once it has read far enough.
	LacksShards bool `json:",omitempty" msgpack:",omitempty"`
	// Doubt says why the group's state may be wrong. The metadata does not show that, so only the call that takes a partial
	// backup sets it. For a set, look at each part.
	Doubt string `json:",omitempty" msgpack:",omitempty"`
}

// Groups describes each group that the backup holds: Parts for a set, and otherwise the backup itself.
func (i Info) Groups() []Info {
	if len(i.Parts) > 0 {
		return i.Parts
	}
	return []Info{i}
}

// Errors of this package. Check for them with errors.Is.
var (
	// ErrDamaged reports that the backup is corrupt or incomplete.
	ErrDamaged = errors.New("backup: damaged")
	// ErrCut reports that the backup is truncated because writing or copying it was interrupted. It also matches
	// ErrDamaged.
	ErrCut = fmt.Errorf("%w: it ends too early", ErrDamaged)
	// ErrExists reports that a file was not replaced, because it is not an older backup of the same cluster and group.
	ErrExists = errors.New("backup: the file was not overwritten")
	// ErrFormat reports that the file is not an oarlock backup.
	ErrFormat = errors.New("backup: not a backup of oarlock")
	// ErrVersion reports that the backup was written by a newer version of oarlock. Read it with that version.
	ErrVersion = errors.New("backup: written by a newer version of oarlock")
)

// A backup consists of a magic number and a version, followed by frames (docs/spec/formats.md).
const (
	magic         = "oarbkup"
	formatVersion = 1

	frameHeaderBytes = 12
	// stateFrameBytesMax is the most snapshot data that Writer puts into one frame.
	stateFrameBytesMax = 256 << 10
	// frameBytesMax is the longest frame that Reader accepts. It is the largest possible size of a log block.
	frameBytesMax = 1<<31 - 1
	// otherFrameBytesMax limits the frames that are not log blocks. The longest is a description with many moments.
	otherFrameBytesMax = 64 << 20
)

// frameKind says what a frame contains.
type frameKind byte

const (
	kindDescription frameKind = 1
	kindState       frameKind = 2
	kindEntries     frameKind = 3
	kindEnd         frameKind = 4
)

// descriptionFrame is the body of the first frame. Fields can be added, because readers ignore unknown ones.
type descriptionFrame struct {
	Cluster     []byte     `msgpack:"cluster"`
	Server      uint64     `msgpack:"server"`
	Taken       int64      `msgpack:"taken"` // nanoseconds since 1970, UTC
	History     string     `msgpack:"history,omitempty"`
	Application string     `msgpack:"application,omitempty"`
	Version     string     `msgpack:"version,omitempty"`
	Unnamed     bool       `msgpack:"unnamed,omitempty"`
	Snapshot    []byte     `msgpack:"snapshot"` // a snapshot description, as in docs/spec/formats.md
	Last        uint64     `msgpack:"last"`
	Times       [][2]int64 `msgpack:"times,omitempty"`   // index, and nanoseconds since 1970, UTC
	Moments     []byte     `msgpack:"moments,omitempty"` // see EncodeMoments; if it is set, Times is ignored
	Revocations []byte     `msgpack:"revocations,omitempty"`
	Padding     []byte     `msgpack:"padding,omitempty"` // fills the space that CreateFileFromState has reserved
}

// endFrame is the body of the last frame.
type endFrame struct {
	Checksum uint32 `msgpack:"checksum"` // the checksum over the checksums of all earlier frames
}

func (i Info) encode() ([]byte, error) { return wire.EncodeClientValue(i.description()) }

func (i Info) description() descriptionFrame {
	times, moments := encodeTimes(i.Moments)
	return descriptionFrame{
		Cluster: i.Cluster[:], Server: uint64(i.Server), Taken: i.Taken.UnixNano(), Application: i.Application,
		Version: i.Version, Snapshot: wire.AppendSnapshotMeta(nil, i.Snapshot), Last: uint64(i.Last),
		Times: times, Moments: moments, Unnamed: i.Unnamed, History: i.History, Revocations: i.Revocations,
	}
}

func decodeInfo(body []byte) (Info, error) {
	var d descriptionFrame
	if err := wire.DecodeClientValue(body, &d); err != nil {
		// The error is not wrapped: it may match io.EOF, which callers would take for the regular end of the backup.
		return Info{}, fmt.Errorf("%w: %s", ErrDamaged, err.Error())
	}
	snapshot, err := wire.DecodeSnapshotMeta(d.Snapshot)
	if err != nil {
		return Info{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	last := raft.Index(d.Last)
	if len(d.Cluster) != len(raft.ClusterID{}) || snapshot.Group == 0 || last < snapshot.Index || last == 0 ||
		snapshot.Index == 0 && snapshot.Size != 0 {
		return Info{}, fmt.Errorf("%w: the metadata is invalid", ErrDamaged)
	}
	moments, err := decodeTimes(d.Times, d.Moments)
	if err != nil {
		return Info{}, err
	}
	return Info{
		Cluster: raft.ClusterID(d.Cluster), Server: raft.ServerID(d.Server), Taken: time.Unix(0, d.Taken).UTC(),
		Application: d.Application, Version: d.Version, Snapshot: snapshot, Last: last, Moments: moments,
		Unnamed: d.Unnamed, History: d.History, Revocations: d.Revocations,
	}, nil
}
