package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// detection describes the first seed that exposed a bug.
type detection struct {
	Seed  uint64
	Check int    // the number of the broken rule; 0 if the code panicked or the run did not end
	Name  string // the text of the rule
	Text  string
}

// seedTimeout is the time limit for one seed. A bug can make a run endless, which counts as a detection.
const seedTimeout = 2 * time.Minute

// runSeeds runs the seeds in [from, to) with a test binary until one fails, and returns nil if none does. It calls the
// seed callback before each run. If the binary is a combination, bugName selects its active bug.
func runSeeds(binary, bugName, dir string, from, to uint64, seed func()) (*detection, error) {
	c := exec.Command(binary, "-test.run", "^TestSearchForTheFirstFailingSeed$", "-test.timeout", "0",
		"-sim.seek", strconv.FormatUint(from, 10), "-sim.runs", strconv.FormatUint(to-from, 10))
	c.Dir = dir
	c.Env = append(os.Environ(), "GOMAXPROCS=1", bugVariable+"="+bugName)
	c.Stderr = os.Stderr
	out, err := c.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := c.Start(); err != nil {
		return nil, err
	}
	at, hangs := uint64(0), false
	late := time.AfterFunc(seedTimeout, func() {
		hangs = true
		_ = c.Process.Kill() // An error only means that the process has already exited.
	})
	var found *detection
	ended := false
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		word, rest, _ := strings.Cut(lines.Text(), " ")
		switch word {
		case "seed":
			late.Reset(seedTimeout)
			at, err = strconv.ParseUint(rest, 10, 64)
			seed()
		case "found":
			found = new(detection)
			err = json.Unmarshal([]byte(rest), found)
		case "none":
			ended = true
		}
		if err != nil {
			return nil, fmt.Errorf("%s printed the unexpected line %q: %w", binary, lines.Text(), err)
		}
	}
	late.Stop()
	err = c.Wait()
	switch {
	case found != nil:
		return found, nil
	case hangs:
		return &detection{Seed: at, Name: "the run does not end", Text: fmt.Sprintf("within %v", seedTimeout)}, nil
	case err != nil || !ended:
		return nil, fmt.Errorf("%s exited unexpectedly at seed %d: %w", binary, at, err)
	}
	return nil, nil
}
