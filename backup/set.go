package backup

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A backup set holds several groups. It consists of a header, an ordinary backup (format 1) for each group, a closing
// list of the groups, and the offset of that list (docs/spec/formats.md).
const (
	setVersion = 2

	kindSetHead frameKind = 5
	kindSetList frameKind = 6

	setTrailerBytes = 8
	// reasonBytesMax limits each Missing.Reason, so that a set's last frame stays small even if thousands of groups are missing.
	reasonBytesMax = 500
)

// ErrSet reports that NewReader was given a backup of several groups. Use NewSetReader or OpenParts.
// The calls that take the backup of one group, such as Client.RollbackToEntry and server.Replay, return it too.
var ErrSet = errors.New("backup: it holds several groups: to back up only group 1, call Backup on Client.Group(1); " +
	"to use this backup, call config.Rollback, or take a group out of it with backup.OpenParts")

// ErrMissing reports that an operation on all groups was refused, because a group is missing. The message names it.
var ErrMissing = errors.New("a group is missing")

// Missing describes a group that a partial backup set lacks.
type Missing struct {
	Group  raft.GroupID
	Reason string
	// Set is the name of a shard set that a rollback leaves out entirely. If Set is not empty, Group is 0.
	Set string `json:",omitempty" msgpack:",omitempty"`
}

// Name describes the missing group or shard set, for use in messages.
func (m Missing) Name() string {
	if m.Set != "" {
		return fmt.Sprintf("the shard set %q", m.Set)
	}
	return fmt.Sprintf("group %d", m.Group)
}

// DescribeMissing names missing groups and their reasons in one line of limited length.
func DescribeMissing(missing []Missing) string {
	const shown = 5
	var texts []string
	for _, m := range missing[:min(len(missing), shown)] {
		texts = append(texts, fmt.Sprintf("%s (%s)", m.Name(), m.Reason))
	}
	if len(missing) > shown {
		texts = append(texts, fmt.Sprintf("and %d more", len(missing)-shown))
	}
	return strings.Join(texts, ", ")
}

// setHead is the body of a set's first frame. Fields can be added, because readers ignore unknown ones.
type setHead struct {
	Cluster []byte   `msgpack:"cluster"`
	Groups  []uint64 `msgpack:"groups"` // ascending; each group is either backed up or listed as missing

	Catalog bool       `msgpack:"catalog,omitempty"`
	Shards  []ShardSet `msgpack:"shards,omitempty"`
}

// setList is the body of a set's last frame.
type setList struct {
	Parts   []listedPart    `msgpack:"parts"` // in the order of the file
	Missing []listedMissing `msgpack:"missing,omitempty"`
	Deleted []string        `msgpack:"deleted,omitempty"` // names of the shard sets that were deleted during the backup
}

type listedPart struct {
	Group uint64 `msgpack:"group"`
	Bytes int64  `msgpack:"bytes"`
	// Checksum is a CRC-32 (IEEE) of the group's backup. Its polynomial differs from that of the frame checksums inside the backup.
	Checksum uint32 `msgpack:"checksum"`
}

type listedMissing struct {
	Group  uint64 `msgpack:"group"`
	Reason string `msgpack:"reason"`
}

// setLedger tracks which groups of a backup set are present, missing or still expected. Writers and readers share it, so
// that they apply the same rules.
type setLedger struct {
	cluster raft.ClusterID
	groups  []raft.GroupID
	pending map[raft.GroupID]bool
	parts   []Info
	missing []Missing

	catalog     bool
	shards      []ShardSet
	deletedSets []string
	deleted     map[raft.GroupID]bool // the groups of deletedSets
}

func newSetLedger(cluster raft.ClusterID, groups []raft.GroupID, head setHead) (setLedger, error) {
	l := setLedger{cluster: cluster, groups: slices.Sorted(slices.Values(groups)), pending: make(map[raft.GroupID]bool)}
	l.catalog, l.shards, l.deleted = head.Catalog, head.Shards, make(map[raft.GroupID]bool)
	for _, group := range groups {
		l.pending[group] = true
	}
	if len(groups) == 0 || len(l.pending) != len(groups) || l.pending[0] {
		return l, errors.New("the list of groups is empty, or has a zero or a repeated id")
	}
	return l, nil
}

func (l *setLedger) settle(group raft.GroupID) error {
	if !l.pending[group] {
		return fmt.Errorf("group %d is not in the set's list of groups, or occurs twice", group)
	}
	delete(l.pending, group)
	return nil
}

// admit checks that a part belongs in the set, and marks its group as done.
func (l *setLedger) admit(part Info) error {
	if part.Cluster != l.cluster {
		return fmt.Errorf("group %d belongs to cluster %s, but the set to cluster %s", part.Snapshot.Group, part.Cluster, l.cluster)
	}
	if l.catalog && len(l.parts) == 0 && part.Snapshot.Group != wire.CatalogGroup {
		return errors.New("the first part is not the catalog")
	}
	return l.settle(part.Snapshot.Group)
}

func (l *setLedger) omit(group raft.GroupID, reason string) error {
	l.missing = append(l.missing, Missing{Group: group, Reason: reason})
	return l.settle(group)
}

// summary describes the whole set, which has the given size. It fails unless every group is accounted for.
func (l *setLedger) summary(size int64) (Info, error) {
	for _, group := range l.groups {
		if l.pending[group] && !l.deleted[group] {
			return Info{}, fmt.Errorf("group %d has no part, and is not listed as missing", group)
		}
	}
	l.parts = slices.DeleteFunc(l.parts, func(part Info) bool { return l.deleted[part.Snapshot.Group] })
	l.missing = slices.DeleteFunc(l.missing, func(m Missing) bool { return l.deleted[m.Group] })
	if len(l.parts) == 0 {
		return Info{}, errors.New("the set has no part")
	}
	slices.SortFunc(l.parts, func(a, b Info) int { return cmp.Compare(a.Snapshot.Group, b.Snapshot.Group) })
	slices.SortFunc(l.missing, func(a, b Missing) int { return cmp.Compare(a.Group, b.Group) })
	info := l.parts[0]
	info.Parts, info.Missing, info.Bytes = l.parts, l.missing, size
	info.Catalog, info.Shards, info.Deleted = l.catalog, l.shards, l.deletedSets
	return info, nil
}

// SetWriter writes a backup set. For each group, in any order, either Write its complete backup and call EndPart, or
// call Omit. Then call Close. After an error, discard the output. A SetWriter is not safe for concurrent use.
type SetWriter struct {
	frames Writer // writes the set's own frames, and counts the bytes of the whole set
	ledger setLedger
	list   setList
	part   listedPart // the size and checksum of the data written since the last EndPart
}

// NewSetWriter starts a backup set of the given groups.
func NewSetWriter(to io.Writer, cluster raft.ClusterID, groups []raft.GroupID) (*SetWriter, error) {
	return newSetWriter(to, cluster, groups, setHead{})
}

func newSetWriter(to io.Writer, cluster raft.ClusterID, groups []raft.GroupID, head setHead) (*SetWriter, error) {
	ledger, err := newSetLedger(cluster, groups, head)
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	w := &SetWriter{frames: Writer{to: to}, ledger: ledger}
	head.Cluster = cluster[:]
	for _, group := range ledger.groups {
		head.Groups = append(head.Groups, uint64(group))
	}
	if err := w.frames.write(append([]byte(magic), setVersion)); err != nil {
		return nil, err
	}
	return w, w.writeFrame(kindSetHead, head)
}

func (w *SetWriter) writeFrame(kind frameKind, value any) error {
	body, err := wire.EncodeClientValue(value)
	if err != nil {
		return err
	}
	return w.frames.writeFrame(kind, body)
}

// Write implements io.Writer. It appends bytes of the current group's backup.
func (w *SetWriter) Write(p []byte) (int, error) {
	if err := w.frames.write(p); err != nil {
		return 0, err
	}
	w.part.Bytes += int64(len(p))
	w.part.Checksum = crc32.Update(w.part.Checksum, crc32.IEEETable, p)
	return len(p), nil
}

// EndPart ends the backup of one group. info is what Writer.Close or Reader.Info has returned for it.
func (w *SetWriter) EndPart(info Info) error {
	if w.part.Bytes == 0 || w.part.Bytes != info.Bytes {
		return fmt.Errorf("backup: %d bytes were written for group %d, but Info.Bytes is %d", w.part.Bytes, info.Snapshot.Group, info.Bytes)
	}
	if err := w.ledger.admit(info); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	w.part.Group = uint64(info.Snapshot.Group)
	w.list.Parts, w.ledger.parts, w.part = append(w.list.Parts, w.part), append(w.ledger.parts, info), listedPart{}
	return nil
}

// Omit records that the set lacks a group, and why.
func (w *SetWriter) Omit(group raft.GroupID, reason string) error {
	if reason = strings.Join(strings.Fields(reason), " "); len(reason) > reasonBytesMax {
		reason = strings.ToValidUTF8(reason[:reasonBytesMax], "") + "..."
	}
	w.list.Missing = append(w.list.Missing, listedMissing{Group: uint64(group), Reason: reason})
	return w.ledger.omit(group, reason)
}

// Close completes the set and describes it. It does not close the underlying writer.
func (w *SetWriter) Close() (Info, error) {
	if w.part.Bytes != 0 {
		return Info{}, errors.New("backup: the set ends in the middle of a group")
	}
	listAt := w.frames.info.Bytes
	info, err := w.ledger.summary(0)
	if err != nil {
		return Info{}, fmt.Errorf("backup: %w", err)
	}
	if err := w.writeFrame(kindSetList, w.list); err != nil {
		return Info{}, err
	}
	err = w.frames.write(binary.BigEndian.AppendUint64(nil, uint64(listAt)))
	info.Bytes = w.frames.info.Bytes
	return info, err
}

// prefixed returns a reader of head, followed by the rest.
func prefixed(head []byte, rest io.Reader) io.Reader {
	return io.MultiReader(bytes.NewReader(head), rest)
}
