package backup

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// CheckReplace returns an error if CreateFile would not replace the file at path with the described backup. Call it to
// fail before expensive work; CreateFile checks again. It uses only the Cluster, History, Snapshot.Group and Last of
// each of info.Groups(), and the fields Catalog and Shards.
func CheckReplace(path string, info Info) error {
	old, err := readExisting(path)
	if old == nil {
		return err
	}
	return checkOlder(path, *old, info)
}

// checkOlder fails unless the new backup contains every group of the old backup, in the same or a newer state. A shard's
// group may be absent if the shard has since been deleted, or recovered into another group that the new backup contains.
func checkOlder(path string, old, info Info) error {
	if len(old.Parts) == 0 && len(info.Parts) == 0 {
		return checkOlderGroup(path, old, info)
	}
	byGroup := make(map[raft.GroupID]Info)
	for _, part := range info.Groups() {
		byGroup[part.Snapshot.Group] = part
	}
	successors := info.successors(old)
	for _, oldPart := range old.Groups() {
		part, ok := byGroup[oldPart.Snapshot.Group]
		if next, isShard := successors[oldPart.Snapshot.Group]; !ok && isShard && (next == 0 || byGroup[next].Last > 0) {
			continue
		}
		if !ok {
			return refusal(path, "holds a backup of group %d, which the new backup lacks", oldPart.Snapshot.Group)
		}
		if err := checkOlderGroup(path, oldPart, part); err != nil {
			return fmt.Errorf("group %d: %w", oldPart.Snapshot.Group, err)
		}
	}
	return nil
}

// checkOlderGroup fails unless both backups are of the same cluster, group and history, and old ends no later than
// info. It compares indexes rather than times, because `oarlock recover` writes old data with a new time.
func checkOlderGroup(path string, old, info Info) error {
	switch {
	case old.Cluster != info.Cluster:
		return refusal(path, "holds a backup of cluster %s, not of cluster %s", old.Cluster, info.Cluster)
	case old.Snapshot.Group != info.Snapshot.Group:
		return refusal(path, "holds a backup of group %d, not of group %d (use one file for each group)", old.Snapshot.Group, info.Snapshot.Group)
	case old.History != "" && info.History != "" && old.History != info.History:
		return refusal(path, "holds a backup of another cluster that was created with the same id, %s", old.Cluster)
	case old.Last > info.Last:
		return refusal(path, "holds a newer backup: it ends at entry %d (taken %s), and the new one at entry %d",
			old.Last, old.Taken.Format(time.RFC3339), info.Last)
	}
	return nil
}

func refusal(path, format string, args ...any) error {
	return fmt.Errorf("%w: %s %s; choose a different path", ErrExists, path, fmt.Sprintf(format, args...))
}

// checkReplaceWithFile returns an error unless the file `written` may replace the one at path.
func checkReplaceWithFile(path, written string) error {
	old, err := readExisting(path)
	if old == nil {
		return err
	}
	info, err := readInfo(written)
	if isUnreadable(err) {
		return refusal(path, "holds a backup, and the new content is not one")
	} else if err != nil {
		return err
	}
	if err := checkOlder(path, *old, info); err != nil {
		return err
	}
	return WithParts(path, func(oldParts *Parts) error {
		return WithParts(written, func(parts *Parts) error {
			for _, oldPart := range oldParts.Info.Groups() {
				if file, _ := parts.Open(oldPart.Snapshot.Group); file == nil && old.BelongsToCatalog(oldPart.Snapshot.Group) {
					continue // Skip a shard or catalog that the new backup lacks: checkOlder has allowed that.
				}
				if err := checkLastTerm(path, oldParts, parts, oldPart.Snapshot.Group); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// checkLastTerm fails if the old backup ends in a later term than the new one. A stopped server's backup may end with
// entries that the group has discarded. As in an election, the log with the lower last term is then older, even if it
// is longer.
func checkLastTerm(path string, oldParts, parts *Parts, group raft.GroupID) error {
	oldFile, old := oldParts.Open(group)
	file, info := parts.Open(group)
	if file == nil {
		return refusal(path, "was replaced meanwhile by a backup with group %d", group)
	}
	if info.Snapshot.Index >= old.Last {
		return nil
	}
	oldTerm, err := lastTerm(oldFile, old)
	if err != nil && !errors.Is(err, ErrDamaged) { // if the file is damaged, use the last term before the damage
		return withPathAndAdvice(path, oldFile, err)
	}
	term, err := lastTerm(file, info)
	if err == nil && oldTerm > term {
		return refusal(path, "holds a newer backup: it ends in term %d (taken %s), and the new one in term %d",
			oldTerm, old.Taken.Format(time.RFC3339), term)
	}
	return err
}

// readExisting describes the backup at path. It returns nil and no error if there is nothing to lose: no file, an empty
// one such as mktemp makes, or a backup that ends before its data begins.
func readExisting(path string) (*Info, error) {
	if exists, err := hasContent(path); !exists {
		return nil, err
	}
	info, err := readInfo(path)
	switch {
	case err == nil:
		return &info, nil
	case errors.Is(err, ErrCut):
		return nil, nil
	case errors.Is(err, ErrFormat):
		return nil, refusal(path, "exists and is not a backup")
	case errors.Is(err, ErrVersion):
		return nil, refusal(path, "holds a backup from a newer version of oarlock")
	case errors.Is(err, ErrDamaged):
		return nil, refusal(path, "holds a backup whose description is damaged")
	}
	return nil, err
}

// hasContent reports whether path is a file with content. It fails for a directory, a pipe or a device.
func hasContent(path string) (bool, error) {
	stat, err := os.Stat(path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("backup: %w", err)
	case !stat.Mode().IsRegular():
		return false, fmt.Errorf("backup: %s is not a regular file: choose a different path, or use a pipe", path)
	}
	return stat.Size() > 0, nil
}

func isUnreadable(err error) bool {
	return errors.Is(err, ErrFormat) || errors.Is(err, ErrVersion) || errors.Is(err, ErrDamaged)
}

func readInfo(path string) (info Info, err error) {
	err = WithParts(path, func(parts *Parts) error {
		info = parts.Info
		return nil
	})
	return info, err
}

// lastTerm returns the term of a backup's last entry. On error, it returns the last term that it has read.
func lastTerm(from io.Reader, info Info) (term raft.Term, err error) {
	term = info.Snapshot.Term
	if info.Last == info.Snapshot.Index {
		return term, nil
	}
	r, err := NewReader(bufio.NewReaderSize(from, stateFrameBytesMax))
	for err == nil {
		var b raft.Block
		if b, err = r.Next(); err == nil {
			term = b.Term()
		}
	}
	if errors.Is(err, io.EOF) {
		return term, nil
	}
	return term, err
}
