//go:build cgo

package main

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/statemachine"
)

// pastResults finds a machine that did not start empty. After a restart the log is executed again, and each command has to have the
// result that it had before, unless the program is another one now. The newest results are kept as checksums in a file beside the log.
// Losing that file loses the check and nothing else, so it is neither synced nor needed.
type pastResults struct {
	logDir  string // of the member
	file    string // in it
	program uint64 // names the program's version

	mu     sync.Mutex
	before map[uint64]uint32 // read from the file, by index
	saved  savedResults      // what the file is to hold
	timer  *time.Timer       // set while something is to be saved
	ended  bool              // nothing is saved any more
}

// savedResults is the content of the file.
type savedResults struct {
	Store   uint32       `json:"store"`   // the CRC-32 of the store's identity
	Program uint64       `json:"program"` // the version of the program that had these results
	Results []pastResult `json:"results"` // by index, at most pastResultsMax
}

// pastResult is an entry's index and the CRC-32 (Castagnoli) of its result.
type pastResult struct {
	Index uint64 `json:"index"`
	Sum   uint32 `json:"sum"`
}

const (
	pastResultsMax = 256
	pastResultsLag = time.Second // how long a result may be missing in the file
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// newPastResults returns those of a log. program is the version that the host has named, or 0.
func newPastResults(logDir string, program uint64) *pastResults {
	if program == 0 {
		program = loadedProgram()
	}
	return &pastResults{logDir: logDir, file: "results.json", program: program}
}

// ofGroup returns those of another group in the same log.
func (p *pastResults) ofGroup(group uint64) *pastResults {
	return &pastResults{logDir: p.logDir, file: fmt.Sprintf("results-%d.json", group), program: p.program}
}

// loadedProgram names the version of this process's program by the files that its code was loaded from: their paths, and when they were
// last replaced. What is loaded later makes no other program of it.
var loadedProgram = sync.OnceValue(func() uint64 {
	mapped, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return uint64(time.Now().UnixNano()) // unlike all others, so that nothing is compared
	}
	var files []string
	for line := range strings.Lines(string(mapped)) {
		before, path, _ := strings.Cut(strings.TrimSpace(line), "/")
		var file syscall.Stat_t
		if strings.Contains(before, "x") && syscall.Stat("/"+path, &file) == nil {
			files = append(files, fmt.Sprintln(path, file.Ctim))
		}
	}
	slices.Sort(files)
	return uint64(crc32.Checksum([]byte(strings.Join(files, "")), castagnoli))
})

// begin reads what is known of the store that a server is about to open. A file that cannot be read, or is about another store or another
// version of the program, is as none. Without a store there is nothing to compare: a log in memory begins anew.
func (p *pastResults) begin() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.before, p.saved = make(map[uint64]uint32), savedResults{}
	identity, err := os.ReadFile(filepath.Join(p.logDir, "identity"))
	if p.ended = err != nil; p.ended {
		return
	}
	store := crc32.Checksum(identity, castagnoli)
	text, err := os.ReadFile(p.path())
	if err != nil || json.Unmarshal(text, &p.saved) != nil || p.saved.Store != store || p.saved.Program != p.program {
		p.saved = savedResults{Store: store, Program: p.program}
	}
	for _, r := range p.saved.Results {
		p.before[r.Index] = r.Sum
	}
}

func (p *pastResults) path() string { return filepath.Join(p.logDir, p.file) }

// compare notes results, and fails for one that is another than before.
func (p *pastResults) compare(entries []statemachine.Entry, results [][]byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range entries {
		index, sum := entries[i].Index, crc32.Checksum(results[i], castagnoli)
		if was, known := p.before[index]; known && was != sum {
			p.end()
			return fmt.Errorf("entry %d has a different result than before the restart: the state machine did not start empty, or its results depend "+
				"on more than the commands. The log is replayed at each start, which requires an empty state. A state machine that keeps its state in a "+
				"file or a database must be durable (load and commit in C, oarlock.Durable in Python). To start once without this check, delete %s",
				index, p.path())
		}
		if n := len(p.saved.Results); n == 0 || p.saved.Results[n-1].Index < index {
			p.saved.Results = append(p.saved.Results, pastResult{index, sum})
		}
	}
	if over := len(p.saved.Results) - pastResultsMax; over > 0 {
		p.saved.Results = append(p.saved.Results[:0], p.saved.Results[over:]...)
	}
	if p.timer == nil && !p.ended {
		p.timer = time.AfterFunc(pastResultsLag, p.save)
	}
	return nil
}

// end stops the saving. The caller holds mu.
func (p *pastResults) end() {
	p.ended = true
	if p.timer != nil {
		p.timer.Stop()
	}
}

func (p *pastResults) save() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.ended {
		p.timer = nil
		p.write()
	}
}

// close saves what is left.
func (p *pastResults) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.ended && p.timer != nil {
		p.write()
	}
	p.end()
}

// write replaces the file. If it cannot, the file is as old as it was. The caller holds mu.
func (p *pastResults) write() {
	text, err := json.Marshal(p.saved)
	if err != nil || os.WriteFile(p.path()+".new", text, 0o600) != nil {
		return
	}
	_ = os.Rename(p.path()+".new", p.path()) // see above
}

// comparedHost is a host whose results are compared.
type comparedHost struct {
	host
	past *pastResults
}

func (c comparedHost) apply(entries []statemachine.Entry, results [][]byte) error {
	if err := c.host.apply(entries, results); err != nil {
		return err
	}
	return c.past.compare(entries, results)
}
