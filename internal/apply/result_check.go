package apply

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/statemachine"
)

// ResultCheck detects a state machine that did not start empty. After a restart the log is executed again, and each
// command must return the same result as before, unless the program has changed. The checksums of the newest results
// are kept in a file next to the log. Losing that file only disables the check, so the file is never synced.
type ResultCheck struct {
	logDir  string // the directory of the log
	file    string // the name of the file in logDir
	program uint64 // identifies the program's version

	mu       sync.Mutex
	previous map[uint64]uint32 // the checksums of the previous run, by log index
	saved    savedResults      // what the next save writes to the file
	timer    *time.Timer       // triggers the next save; nil if no save is pending
	stopped  bool              // no further saves happen
	used     bool              // the state machine has executed an entry or restored a state since Load
}

// savedResults is the content of the file in which a ResultCheck keeps its checksums.
type savedResults struct {
	Store   uint32           `json:"store"`   // the CRC-32 of the store's identity
	Program uint64           `json:"program"` // the version of the program that had these results
	Results []resultChecksum `json:"results"` // sorted by index; at most savedResultsMax elements
}

// resultChecksum is an entry's index and the CRC-32 (Castagnoli) of its result.
type resultChecksum struct {
	Index uint64 `json:"index"`
	Sum   uint32 `json:"sum"`
}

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
	c.previous, c.saved, c.timer, c.used = make(map[uint64]uint32), savedResults{}, nil, false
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
		c.previous[r.Index] = r.Sum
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

// Compare records the results of a batch. It returns an error if a result differs from that of the previous run.
func (c *ResultCheck) Compare(entries []statemachine.Entry, results [][]byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.used = true
	for i := range entries {
		index, sum := entries[i].Index, crc32.Checksum(results[i], castagnoli)
		if was, known := c.previous[index]; known && was != sum {
			c.stopSaving()
			return fmt.Errorf("entry %d has a different result than before the restart: the state machine did not start empty, or its results depend "+
				"on more than the commands. The log is replayed at each start, which requires an empty state. A state machine that keeps its state in a "+
				"file or a database must be durable (load and commit in C, oarlock.Durable in Python). If the difference is harmless, set "+
				"OAR_MACHINE_RESULTS_VARY in C (in pull mode, clear OAR_PULL_RESULTS_REPEAT) or results_vary in Python. To start once "+
				"without this check, delete %s",
				index, c.path())
		}
		if n := len(c.saved.Results); n == 0 || c.saved.Results[n-1].Index < index {
			c.saved.Results = append(c.saved.Results, resultChecksum{index, sum})
		}
	}
	if over := len(c.saved.Results) - savedResultsMax; over > 0 {
		c.saved.Results = append(c.saved.Results[:0], c.saved.Results[over:]...)
	}
	if c.timer == nil && !c.stopped {
		c.timer = time.AfterFunc(saveDelay, c.save)
	}
	return nil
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
