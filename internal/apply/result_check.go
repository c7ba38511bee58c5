package apply

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/statemachine"
)

// ResultCheck detects a state machine that did not start empty. After a restart the log is executed again, and each
// command must return the same result as before, unless the program has changed. The checksums of the newest results
// are kept in a file next to the log. Losing that file only disables the check, so the file is never synced.
//
// Results also differ by stray bytes. If those can explain a difference, and snapshots show an empty start, it is only
// reported (design/bindings.md#replayed-results).
type ResultCheck struct {
	logDir  string // the directory of the log
	file    string // the name of the file in logDir
	program uint64 // identifies the program's version

	mu       sync.Mutex
	previous map[uint64]resultChecksum // the checksums of the previous run, by log index
	saved    savedResults              // what the next save writes to the file
	timer    *time.Timer               // triggers the next save; nil if no save is pending
	stopped  bool                      // no further saves happen
	used     bool                      // the state machine has executed an entry or restored a state since Load
	start    string                    // the checksum of this run's snapshot of the unused state; empty if it is unknown
	hasStart bool                      // this run has asked for that snapshot, or can no longer do so
	warned   bool                      // this run has reported stray bytes
}

// savedResults is the content of the file in which a ResultCheck keeps its checksums.
type savedResults struct {
	Store   uint32           `json:"store"`   // the CRC-32 of the store's identity
	Program uint64           `json:"program"` // the version of the program that had these results
	Results []resultChecksum `json:"results"` // sorted by index; at most savedResultsMax elements
	// Start is the checksum of the snapshot of the state with which this program first started. It is empty if unknown.
	Start string `json:"start,omitempty"`
	// ShowsState is set once a snapshot has differed from that one. Snapshots that leave out the state prove nothing.
	ShowsState bool `json:"shows_state,omitempty"`
}

// resultChecksum is an entry's index and the CRC-32 (Castagnoli) of its result.
type resultChecksum struct {
	Index uint64 `json:"index"`
	Sum   uint32 `json:"sum"`
	// These two are set only in a run whose start has a snapshot.
	Head   uint32 `json:"head,omitempty"` // covers the length and the first byte
	IsText bool   `json:"text,omitempty"`
}

func (r *resultChecksum) describe(result []byte) {
	r.Head = crc32.Update(uint32(len(result)), castagnoli, result[:min(len(result), 1)])
	r.IsText = !bytes.ContainsFunc(bytes.TrimSuffix(result, []byte{0}), isBinary)
}

// mayDifferByPadding reports whether both results can be one struct. Its padding follows a field, and may look like text in one run.
func (r *resultChecksum) mayDifferByPadding(other resultChecksum) bool {
	areBothText := r.IsText && other.IsText
	return r.Head == other.Head && !areBothText
}

func isBinary(r rune) bool { return r == utf8.RuneError || unicode.IsControl(r) && !unicode.IsSpace(r) }

const (
	savedResultsMax = 256
	// resultsFileBytesMax is the maximum size of a file that Load reads. The files are normally a few kilobytes long.
	resultsFileBytesMax = 1 << 20
	saveDelay           = time.Second // the longest time before a new checksum is written to the file
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// NewResultCheck returns the check for the default group of the log in logDir. The program argument identifies the
// version of the application. If it is 0, the version is derived from the program's files.
func NewResultCheck(logDir string, program uint64) *ResultCheck {
	if program == 0 {
		program = programVersion()
	}
	return &ResultCheck{logDir: logDir, file: "results.json", program: program}
}

// ForGroup returns a separate check for another group of the same log.
func (c *ResultCheck) ForGroup(group uint64) *ResultCheck {
	return &ResultCheck{logDir: c.logDir, file: fmt.Sprintf("results-%d.json", group), program: c.program}
}

// Load reads the saved checksums. Call it before the server opens the store. A file that is unreadable, or that belongs
// to another store or program version, is ignored. A log in memory has no store and always starts empty, so nothing is
// compared or saved for it.
func (c *ResultCheck) Load() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopSaving()
	c.previous, c.saved, c.timer, c.used = make(map[uint64]resultChecksum), savedResults{}, nil, false
	c.start, c.hasStart, c.warned = "", false, false
	identity, err := smallfile.Read(filepath.Join(c.logDir, "identity"), resultsFileBytesMax)
	if c.stopped = err != nil; c.stopped {
		return
	}
	store := crc32.Checksum(identity, castagnoli)
	text, err := smallfile.Read(c.path(), resultsFileBytesMax)
	if err != nil || json.Unmarshal(text, &c.saved) != nil || c.saved.Store != store || c.saved.Program != c.program {
		c.saved = savedResults{Store: store, Program: c.program}
	}
	for _, r := range c.saved.Results {
		c.previous[r.Index] = r
	}
}

func (c *ResultCheck) path() string { return filepath.Join(workdir.Locate(c.logDir), c.file) }

// Restoring must be called before each restore. Every restore except the one at startup disables the comparison of
// results, because a rollback may then execute another cluster's entries at the same indexes.
func (c *ResultCheck) Restoring() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.used {
		c.previous = nil
	}
	c.used = true
}

// WatchRestore calls restore, which must read the whole snapshot, and notes the checksum of that.
func (c *ResultCheck) WatchRestore(snapshot io.Reader, restore func(io.Reader) error) error {
	var sum checksumWriter
	err := restore(io.TeeReader(snapshot, &sum))
	if err == nil {
		c.noteSnapshot(fmt.Sprint(sum), false)
	}
	return err
}

// TakeStart returns true once after each Load. The caller must then take a snapshot before the state changes, and pass it to Watch.
func (c *ResultCheck) TakeStart() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	isFirst := !c.hasStart
	c.hasStart = true
	return isFirst
}

// Watch returns a snapshot that writes the same bytes as s, and notes their checksum if the check needs it.
func (c *ResultCheck) Watch(s statemachine.Snapshot, isStart bool) statemachine.Snapshot {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !isStart && c.saved.ShowsState {
		return s
	}
	return watchedSnapshot{s, c, isStart}
}

type watchedSnapshot struct {
	statemachine.Snapshot
	check   *ResultCheck
	isStart bool
}

// WriteTo implements statemachine.Snapshot.
func (s watchedSnapshot) WriteTo(w io.Writer) (int64, error) {
	var sum checksumWriter
	n, err := s.Snapshot.WriteTo(io.MultiWriter(w, &sum))
	if err == nil {
		s.check.noteSnapshot(fmt.Sprint(sum), s.isStart)
	}
	return n, err
}

func (c *ResultCheck) noteSnapshot(sum string, isStart bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case isStart && c.saved.Start == "" && len(c.previous) == 0:
		c.start, c.saved.Start = sum, sum
	case isStart:
		c.start = sum
	case c.start != "" && sum != c.start:
		c.saved.ShowsState = true
	}
	c.saveSoon()
}

// startedEmpty reports whether this run has provably started with the same state as the program's first one. The caller holds mu.
func (c *ResultCheck) startedEmpty() bool {
	return c.start != "" && c.start == c.saved.Start && c.saved.ShowsState
}

const strayBytesAdvice = "in C, clear a struct with memset before you fill it, because its padding, its unset fields and the rest of its arrays have stray bytes"

// Compare records the results of a batch. If a result differs from that of the previous run, it returns an error, or a
// warning if stray bytes are the likely cause. A run has at most one warning.
func (c *ResultCheck) Compare(entries []statemachine.Entry, results [][]byte) (warning string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.used = true
	for i := range entries {
		index, sum := entries[i].Index, crc32.Checksum(results[i], castagnoli)
		current := resultChecksum{Index: index, Sum: sum}
		if c.start != "" {
			current.describe(results[i])
		}
		was, known := c.previous[index]
		switch mayBeStray := current.mayDifferByPadding(was) && c.startedEmpty(); {
		case !known, was.Sum == sum, mayBeStray && c.warned:
		case mayBeStray:
			c.warned = true
			warning = fmt.Sprintf("entry %d has a different result than before the restart, although both runs began with equal snapshots: "+
				"make results depend only on the commands, and snapshots contain the whole state; %s", index, strayBytesAdvice)
		default:
			c.stopSaving()
			return "", fmt.Errorf("entry %d has a different result than before the restart: the state machine did not start empty, or its results depend "+
				"on more than the commands (%s). The log is replayed at each start, which requires an empty state. A state machine that keeps its state in a "+
				"file or a database must be durable (load and commit in C, oarlock.Durable in Python). If the difference is harmless, set "+
				"OAR_MACHINE_RESULTS_VARY in C (in pull mode, clear OAR_PULL_RESULTS_REPEAT) or results_vary in Python. To start once "+
				"without this check, delete %s",
				index, strayBytesAdvice, c.path())
		}
		if n := len(c.saved.Results); n == 0 || c.saved.Results[n-1].Index < index {
			c.saved.Results = append(c.saved.Results, current)
		}
	}
	if over := len(c.saved.Results) - savedResultsMax; over > 0 {
		c.saved.Results = append(c.saved.Results[:0], c.saved.Results[over:]...)
	}
	c.saveSoon()
	return warning, nil
}

// saveSoon schedules a save, if there are results. The caller holds mu.
func (c *ResultCheck) saveSoon() {
	if c.timer == nil && !c.stopped && len(c.saved.Results) > 0 {
		c.timer = time.AfterFunc(saveDelay, c.save)
	}
}

// stopSaving cancels the pending save and prevents further saves. The caller holds mu.
func (c *ResultCheck) stopSaving() {
	c.stopped = true
	if c.timer != nil {
		c.timer.Stop()
	}
}

func (c *ResultCheck) save() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.stopped {
		c.timer = nil
		c.write()
	}
}

// Close saves the checksums that are not in the file yet.
func (c *ResultCheck) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.stopped && c.timer != nil {
		c.write()
	}
	c.stopSaving()
}

// write replaces the file. If that fails, the old file remains valid. The caller holds mu.
func (c *ResultCheck) write() {
	text, err := json.Marshal(c.saved)
	if err != nil || os.WriteFile(c.path()+".new", text, 0o600) != nil {
		return
	}
	_ = os.Rename(c.path()+".new", c.path()) // a stale file only weakens the check
}
