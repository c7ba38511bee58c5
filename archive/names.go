package archive

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// The kinds of objects. An object's name starts with its kind.
const (
	kindFull = "full" // a full backup
	kindTail = "tail" // one piece of the log
	kindLog  = "log"  // consecutive tails, concatenated
)

// owner identifies the group that an archive belongs to.
type owner struct {
	cluster raft.ClusterID
	group   raft.GroupID
}

func (o owner) String() string { return fmt.Sprintf("group %d of cluster %s", o.group, o.cluster) }

// object describes a stored object by the fields of its name. Tails and logs are both called *segments*.
type object struct {
	kind string
	// A segment holds the entries after `after`, up to and including last. A full backup has after == last.
	after, last raft.Index
	// from and to are the earliest and latest time that a segment can map to an index, in whole milliseconds. For a full
	// backup, both are the time at which it began.
	from, to time.Time
	// writer identifies one run of an archiver. An earlier run has a lower value, unless a clock is wrong.
	writer string
	// number is the writer's sequence number for this tail or full backup. A merged log object consists of count tails, and
	// has the number of its first tail.
	number, count uint64
	owner

	bytes int64 // the stored size; not part of the name
}

const nameTimeLayout = "20060102T150405.000Z"

func (o object) name() string {
	return fmt.Sprintf("%s-%020d-%020d-%s-%s-%s-%d-%d-%s-%d.zst", o.kind, o.after, o.last,
		o.from.UTC().Format(nameTimeLayout), o.to.UTC().Format(nameTimeLayout), o.writer, o.number, o.count, o.cluster, o.group)
}

const namePattern = `^(full|tail|log)-(\d{20})-(\d{20})-([0-9T.]{19}Z)-([0-9T.]{19}Z)-([0-9a-f]{20})-(\d+)-(\d+)-([0-9a-f-]{36})-(\d+)\.zst`

var nameRegexp = regexp.MustCompile(namePattern)

// NameTime returns the time, by a server's clock, at which the data of an object ends. ok is false unless name begins
// with the name of an archive's object. Store.Sweep can use it to leave the files of other programs alone.
func NameTime(name string) (t time.Time, ok bool) {
	o, ok := parseName(Object{Name: nameRegexp.FindString(groupPrefixRegexp.ReplaceAllString(name, ""))})
	return o.to, ok
}

// parseName is the inverse of object.name.
func parseName(stored Object) (object, bool) {
	m := nameRegexp.FindStringSubmatch(stored.Name)
	if m == nil {
		return object{}, false
	}
	// Ignore parse errors. An invalid field formats differently, so the final comparison with o.name() rejects it.
	number := func(text string) uint64 {
		n, _ := strconv.ParseUint(text, 10, 64)
		return n
	}
	o := object{
		kind: m[1], after: raft.Index(number(m[2])), last: raft.Index(number(m[3])), writer: m[6],
		number: number(m[7]), count: number(m[8]), bytes: stored.Bytes,
	}
	o.from, _ = time.Parse(nameTimeLayout, m[4])
	o.to, _ = time.Parse(nameTimeLayout, m[5])
	o.cluster, _ = raft.ParseClusterID(m[9])
	o.group = raft.GroupID(number(m[10]))
	return o, o.name() == stored.Name && o.after <= o.last
}

// formatTime formats a time so that `--until` accepts it.
func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.999Z07:00") }

// A note is a small object whose name is one of these prefixes and a number. Release 0.3.0 ignores notes, unless the store
// has nothing else.
const (
	noteReplaced  = "replaced."  // a client.LogBatch.ReplayFrom
	noteRetention = "retention." // in milliseconds; it applies to all groups, and has no group's prefix
	noteRevoked   = "revoked."   // the digest of the object, which is not empty; see revocations.go
)

func noteName(prefix string, value uint64) string { return prefix + strconv.FormatUint(value, 10) }

// parseNote returns the number of a note with the given prefix, or 0 for any other name.
func parseNote(prefix, name string) uint64 {
	if digits, ok := strings.CutPrefix(name, prefix); ok {
		if value, err := strconv.ParseUint(digits, 10, 64); err == nil && noteName(prefix, value) == name {
			return value
		}
	}
	return 0
}

func isNote(name string) bool {
	return parseNote(noteReplaced, name) != 0 || parseNote(noteRetention, name) != 0 || parseNote(noteRevoked, name) != 0
}

func putNote(ctx context.Context, store Store, prefix string, value uint64) error {
	if err := store.Put(ctx, noteName(prefix, value), strings.NewReader(""), 0); err != nil {
		return fmt.Errorf("%s: %w", store, err)
	}
	return nil
}
