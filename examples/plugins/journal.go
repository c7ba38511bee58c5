// Package plugins has a small log and a small network for oarlock's servers. docs/go/plugins.md explains them.
package plugins

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"sync"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
)

// Journal is a persistentlog.PersistentLog in one text file: one line for each change. A copy in memory answers Load
// and Blocks, and refuses updates that break the rules.
//
// It is an example. The file grows forever, nothing stops a second process from opening it, and damage to the newest
// line is taken for a write that a crash interrupted.
type Journal struct {
	persistentlog.PersistentLog // the copy in memory

	mu     sync.Mutex // serializes changes: Compact and Destroy may run concurrently with Save
	file   *os.File
	lines  uint64
	failed error // the error of the first failed write; all later changes are refused
}

// line is one change. Every line has its number, so that a missing one is noticed.
type line struct {
	Number   uint64
	Identity *persistentlog.Identity `json:",omitempty"` // set only on the first line
	Updates  []update                `json:",omitempty"` // set by Save
	Group    raft.GroupID            `json:",omitempty"` // set by Compact and Destroy
	Through  raft.Index              `json:",omitempty"` // set by Compact
}

// update is a persistentlog.Update whose blocks are bytes.
type update struct {
	persistentlog.Update
	Blocks [][]byte
}

// FormatJournal creates an empty journal. It fails if the file exists.
func FormatJournal(path string, identity persistentlog.Identity) error {
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("journal: %s: %w", path, persistentlog.ErrFormatted)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("journal: %w", err)
	}
	first, err := encode(line{Identity: &identity})
	if err != nil {
		return err
	}
	return replace(path, first)
}

// OpenJournal reads a journal and removes an unfinished line at its end.
func OpenJournal(path string) (*Journal, error) {
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("journal: %s: %w: create it with FormatJournal", path, persistentlog.ErrNotFormatted)
	}
	if err != nil {
		return nil, fmt.Errorf("journal: %w", err)
	}
	j := &Journal{}
	whole := 0 // the offset at which the last intact line ends
	damaged := false
	for end, text := range ends(content) {
		l, ok := decode(text)
		if !ok {
			damaged = true
			continue
		}
		if damaged || l.Number != j.lines {
			return nil, fmt.Errorf("journal: %s: line %d: %w", path, j.lines, persistentlog.ErrDamaged)
		}
		if err := j.replay(l); err != nil {
			return nil, fmt.Errorf("journal: %s: line %d: %w: %w", path, j.lines, persistentlog.ErrDamaged, err)
		}
		whole = end
		j.lines++
	}
	if j.lines == 0 {
		return nil, fmt.Errorf("journal: %s: no readable line: %w", path, persistentlog.ErrDamaged)
	}
	// Rewrite and sync the file, because the previous process may have stopped after a failed sync. The lines just read
	// might then exist only in the page cache.
	if err := replace(path, append(content[:whole:whole], '\n')); err != nil {
		return nil, err
	}
	if j.file, err = os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0); err != nil {
		return nil, fmt.Errorf("journal: %w", err)
	}
	return j, nil
}

func (j *Journal) replay(l line) error {
	switch {
	case (l.Identity != nil) != (j.PersistentLog == nil):
		return errors.New("the store identity must be on the journal's first line, and on no other line")
	case l.Identity != nil:
		j.PersistentLog = memlog.New(*l.Identity)
		return nil
	case l.Updates != nil:
		updates := make([]persistentlog.Update, len(l.Updates))
		for i, u := range l.Updates {
			updates[i] = u.Update
			for _, b := range u.Blocks {
				block, err := persistentlog.OpenBlock(b)
				if err != nil {
					return err
				}
				updates[i].Blocks = append(updates[i].Blocks, block)
			}
		}
		return j.PersistentLog.Save(updates)
	case l.Through != 0:
		return j.PersistentLog.Compact(l.Group, l.Through)
	}
	return j.PersistentLog.Destroy(l.Group)
}

// Save implements persistentlog.PersistentLog. One line holds all updates, so a crash keeps all of them or none.
func (j *Journal) Save(updates []persistentlog.Update) error {
	if len(updates) == 0 {
		return nil
	}
	l := line{}
	for _, u := range updates {
		stored := update{Update: u}
		stored.Update.Blocks = nil
		for _, b := range u.Blocks {
			stored.Blocks = append(stored.Blocks, b.Bytes())
		}
		l.Updates = append(l.Updates, stored)
	}
	return j.change(l, func() error { return j.PersistentLog.Save(updates) })
}

// Compact implements persistentlog.PersistentLog.
func (j *Journal) Compact(group raft.GroupID, through raft.Index) error {
	if through == 0 {
		return nil
	}
	return j.change(line{Group: group, Through: through}, func() error { return j.PersistentLog.Compact(group, through) })
}

// Destroy implements persistentlog.PersistentLog.
func (j *Journal) Destroy(group raft.GroupID) error {
	return j.change(line{Group: group}, func() error { return j.PersistentLog.Destroy(group) })
}

// Close implements persistentlog.PersistentLog.
func (j *Journal) Close() error {
	return errors.Join(j.PersistentLog.Close(), j.file.Close())
}

// change applies a change in memory and then makes it durable. The in-memory step comes first because it rejects
// invalid updates, which must not reach the file.
func (j *Journal) change(l line, inMemory func() error) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.failed != nil {
		return fmt.Errorf("journal: %w: %w", persistentlog.ErrFenced, j.failed)
	}
	if err := inMemory(); err != nil {
		return err
	}
	l.Number = j.lines
	text, err := encode(l)
	if err != nil {
		return err
	}
	if _, j.failed = j.file.Write(text); j.failed == nil {
		j.failed = j.file.Sync()
	}
	if j.failed != nil {
		return fmt.Errorf("journal: %w", j.failed) // The error names the file.
	}
	j.lines++
	return nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encode returns a line as a checksum and JSON. It puts a newline both before and after, so that one damaged newline
// cannot merge two lines.
func encode(l line) ([]byte, error) {
	content, err := json.Marshal(l)
	if err != nil {
		return nil, fmt.Errorf("journal: %w", err)
	}
	return fmt.Appendf(nil, "\n%08x %s\n", crc32.Checksum(content, castagnoli), content), nil
}

// ends yields each non-empty line, with the offset at which it ends.
func ends(content []byte) iter.Seq2[int, []byte] {
	return func(yield func(int, []byte) bool) {
		end := 0
		for text := range bytes.SplitSeq(content, []byte("\n")) {
			end += len(text)
			if len(text) > 0 && !yield(end, text) {
				return
			}
			end++
		}
	}
}

func decode(text []byte) (l line, ok bool) {
	sum, content, _ := bytes.Cut(text, []byte(" "))
	if string(sum) != fmt.Sprintf("%08x", crc32.Checksum(content, castagnoli)) {
		return line{}, false
	}
	return l, json.Unmarshal(content, &l) == nil
}

// replace writes a file so that a crash leaves the old one or the new one.
func replace(path string, content []byte) error {
	f, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("journal: %w", err)
	}
	_, err = f.Write(content)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("journal: %w", err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		return fmt.Errorf("journal: %w", err)
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return fmt.Errorf("journal: %w", err)
	}
	if err := errors.Join(dir.Sync(), dir.Close()); err != nil {
		return fmt.Errorf("journal: %w", err)
	}
	return nil
}
