package hashicorp

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
)

// logSearch looks in a server's directory for entries that the import would miss. An application can keep the term and the vote
// in one store and the log in another, or can have moved its log. The first store then looks like a log that is empty or short.
// The search only reports another store and never imports it, because it may belong to another Raft group.
type logSearch struct {
	path string // the path of the log that the import reads
	last uint64 // the highest index in that log and in the snapshot
	// doubtful is set if the log at path may not be the server's log: the caller has not named it, and it is empty or ends
	// before the snapshot. If doubtful is false, the search skips unreadable files and looks only for raft-wal, the format
	// to which applications migrate.
	doubtful bool
	seen     map[string]bool // the directories already visited, with symbolic links resolved
}

// refuseOtherLogs returns an error if another store in the server's directory has entries after the last one of s.
func (s *source) refuseOtherLogs(ctx context.Context, o ImportOptions) error {
	search := logSearch{
		path: s.log.path, last: max(s.log.last, s.snapshot.Index),
		doubtful: o.LogFile == "" && (s.log.last == 0 || s.log.last < s.snapshot.Index), seen: make(map[string]bool),
	}
	for id, dir := range o.Dirs {
		if id != s.id {
			if _, err := search.enter(dir); err != nil {
				return err
			}
		}
	}
	if err := search.visit(ctx, o.Dirs[s.id]); err != nil {
		return err
	}
	if o.LogFile == "" && s.log.last == 0 && s.snapshot.Index > 0 { // The search cannot see a log outside the directory.
		return fmt.Errorf("%s has no entries, so the writes after the last snapshot may be in another store: "+
			"set ImportOptions.LogFile to the server's log, which may be this file", s.log.path)
	}
	return nil
}

// enter marks a directory as visited, and reports whether this is the first visit.
func (l logSearch) enter(dir string) (isNew bool, err error) {
	if dir, err = filepath.Abs(dir); err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	isNew, l.seen[dir] = !l.seen[dir], true
	return isNew, err
}

// visit searches a directory and those below it. It follows symbolic links, because a log often has its own disk.
func (l logSearch) visit(ctx context.Context, dir string) error {
	if isNew, err := l.enter(dir); err != nil || !isNew {
		return l.unreadable(err)
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		return l.unreadable(err)
	}
	segment := "" // the newest raft-wal segment in dir
	for _, file := range files {
		path := filepath.Join(dir, file.Name())
		switch info, statErr := os.Stat(path); {
		case ctx.Err() != nil:
			err = context.Cause(ctx)
		case file.Name() == "lost+found": // Skip it, because only root can read it.
		case file.Name() == "wal-meta.db": // Skip it: it has no entries, and raft-wal keeps it locked even after Close.
		case statErr != nil:
			err = l.unreadable(statErr)
		case info.IsDir():
			err = l.visit(ctx, path)
		case walSegmentName.MatchString(file.Name()):
			segment = path
		case l.doubtful && path != l.path:
			err = l.checkBolt(path)
		}
		if err != nil {
			return err
		}
	}
	if segment == "" {
		return nil
	}
	last, err := lastWALIndex(segment)
	if last <= l.last {
		return l.unreadable(err)
	}
	return fmt.Errorf("%s has no entry after %d, but the raft-wal log in %s ends at entry %d: convert that log to a bolt file "+
		"(see docs/go/hashicorp.md), or move it away if it is not this server's log", l.path, l.last, dir, last)
}

func (l logSearch) checkBolt(path string) error {
	if isBolt, err := hasBoltMagic(path); err != nil || !isBolt {
		return l.unreadable(err)
	}
	other, err := openBoltLog(path)
	if errors.Is(err, errNoLog) {
		return nil
	} else if err != nil {
		return l.unreadable(err)
	}
	defer other.close()
	if other.last <= l.last {
		return nil
	}
	return fmt.Errorf("%s has no entry after %d, but %s ends at entry %d: set ImportOptions.LogFile to the one that is "+
		"this server's log", l.path, l.last, path, other.last)
}

// unreadable wraps the error from reading a file or directory that might hold the real log. It returns nil if err is nil
// or l.doubtful is false.
func (l logSearch) unreadable(err error) error {
	if err == nil || !l.doubtful {
		return nil
	}
	return fmt.Errorf("%s has no entry after %d, and the search for another log has failed; set ImportOptions.LogFile "+
		"to this server's log: %w", l.path, l.last, err)
}

// walSegmentName matches a file of raft-wal: the index of its first entry, and an id. The newest one sorts last.
var walSegmentName = regexp.MustCompile(`^[0-9]{20}-[0-9a-f]{16}\.wal$`)

// lastWALIndex returns the index at which a log of raft-wal ends, given its newest segment. A segment has a header and
// then frames, and is filled up with zeros. Each frame has a type and a length, and is padded to 8 bytes.
//
// On error, such as a torn write, it still returns the highest index that the log is known to contain.
func lastWALIndex(segment string) (uint64, error) {
	const (
		magic, headerBytes                           = 0x58eb6b0d, 32
		frameNone, frameEntry, frameIndex, frameSync = 0, 1, 2, 3
	)
	first, err := strconv.ParseUint(filepath.Base(segment)[:20], 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", segment, err)
	}
	file, err := os.Open(segment)
	if err != nil {
		return max(first, 1) - 1, err
	}
	defer file.Close() //nolint:errcheck // The file was only read.
	from, next, synced := bufio.NewReader(file), first, first
	for at, skip := 0, 0; ; at++ {
		var word uint64
		if _, err = from.Discard(skip); err == nil {
			err = binary.Read(from, binary.LittleEndian, &word)
		}
		payload, last := int((word>>32+7)&^7), max(synced, 1)-1
		switch kind := byte(word); {
		case err != nil && !errors.Is(err, io.EOF):
			return last, fmt.Errorf("%s: %w", segment, err)
		case word == frameNone:
			return last, nil
		case at == 0 && word == magic:
			skip = headerBytes - 8
		case at > 0 && kind == frameEntry:
			next, skip = next+1, payload
		case at > 0 && kind == frameIndex:
			skip = payload
		case at > 0 && kind == frameSync: // This frame has no payload: its length field holds a checksum.
			synced, skip = next, 0
		default:
			return last, fmt.Errorf("%s is damaged, or has an unknown version of the format of raft-wal", segment)
		}
	}
}
