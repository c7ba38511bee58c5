package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// bug is a planted bug: its description, and the edits that insert it into the code.
type bug struct {
	name   string // the name of the patch file, without the suffix
	folder string // the folder of that file, in mutantsDir
	title  string // one sentence that describes the bug
	source string // the scenario or rule that the bug represents
	finder string // the test that finds the bug, or the moves of test/world; empty for a bug of the simulators
	rule   string // a text in the failure of that test, or the rule of test/world that the bug breaks
	edits  []edit
}

// The simulators, as directories below the module's root.
const (
	groupsSimulator = "sim/internal/engine"
	shardsSimulator = "sim/internal/shardsim"
)

// simulator returns the simulator that must find the bug.
func (b *bug) simulator() string {
	if strings.HasPrefix(b.name, "shards-") {
		return shardsSimulator
	}
	return groupsSimulator
}

// edit replaces whole lines of a file. The original lines must occur exactly once in the file.
type edit struct {
	file          string // relative to the module's root, with forward slashes
	before, after string
}

const bugSuffix = ".patch"

// readBugs reads all bugs in some folders of mutantsDir. Those of each folder are sorted by name.
func readBugs(root string, folders ...string) ([]bug, error) {
	var bugs []bug
	for _, folder := range folders {
		dir := filepath.Join(root, mutantsDir, folder)
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}
		for _, entry := range entries {
			name, isPatch := strings.CutSuffix(entry.Name(), bugSuffix)
			if !isPatch {
				continue
			}
			file := filepath.Join(dir, entry.Name())
			text, err := os.ReadFile(file)
			if err != nil {
				return nil, err
			}
			b, err := parseBug(name, string(text))
			if err != nil {
				return nil, fmt.Errorf("%s: %w", file, err)
			}
			if folder != simulatorBugs && b.rule == "" {
				return nil, fmt.Errorf("%s needs the line %q", file, finderMark+"TEST: TEXT OF THE FAILURE")
			}
			b.folder = folder
			bugs = append(bugs, b)
		}
	}
	return bugs, nil
}

const (
	sourceMark = "Stands for: "
	finderMark = "Found by: " // followed by "FINDER: RULE"
	fileMark   = "--- "
	editMark   = "@@"
)

// parseBug parses a patch file. The file starts with a title sentence, a "Stands for:" line and any further
// explanation. Each changed file follows, as a "---" line with its name. Each edit of that file is a "@@" line and a
// diff without line numbers.
func parseBug(name, text string) (bug, error) {
	b := bug{name: name}
	head, rest, _ := strings.Cut(text, "\n"+fileMark)
	for line := range strings.Lines(head) {
		line = strings.TrimSpace(line)
		if source, ok := strings.CutPrefix(line, sourceMark); ok {
			b.source = source
		} else if finder, ok := strings.CutPrefix(line, finderMark); ok {
			b.finder, b.rule, _ = strings.Cut(finder, ": ")
		} else if b.title == "" {
			b.title = line
		}
	}
	if b.title == "" || b.source == "" || rest == "" {
		return b, fmt.Errorf("a patch needs a title sentence, a %q line and an edit", sourceMark)
	}
	file, inEdit := "", false
	for line := range strings.Lines(fileMark + rest) {
		line = strings.TrimSuffix(line, "\n")
		switch {
		case strings.HasPrefix(line, fileMark):
			file, inEdit = strings.TrimPrefix(line, fileMark), false
		case line == editMark:
			b.edits, inEdit = append(b.edits, edit{file: file}), true
		case !inEdit:
			return b, fmt.Errorf("%q is not part of an edit", line)
		default:
			if err := b.edits[len(b.edits)-1].addLine(line); err != nil {
				return b, err
			}
		}
	}
	for _, e := range b.edits {
		if e.before == "" || e.before == e.after {
			return b, fmt.Errorf("an edit of %s has no original text or leaves the text unchanged", e.file)
		}
	}
	return b, nil
}

// addLine adds one line of a diff. An empty line counts as empty context, because editors strip trailing spaces.
func (e *edit) addLine(line string) error {
	if line == "" {
		line = " "
	}
	text := line[1:] + "\n"
	switch line[0] {
	case ' ':
		e.before += text
		e.after += text
	case '-':
		e.before += text
	case '+':
		e.after += text
	default:
		return fmt.Errorf("the patch line %q must begin with a space, '-' or '+'", line)
	}
	return nil
}

// apply returns the patched contents of the files that the bug changes, by file name.
func (b *bug) apply(root string) (map[string]string, error) {
	changed := make(map[string]string)
	for _, e := range b.edits {
		text, ok := changed[e.file]
		if !ok {
			content, err := os.ReadFile(filepath.Join(root, filepath.FromSlash(e.file)))
			if err != nil {
				return nil, fmt.Errorf("%s: %w", b.name, err)
			}
			text = string(content)
		}
		at, n := findLines(text, e.before)
		if n != 1 {
			return nil, fmt.Errorf("%s: the lines to replace occur %d times in %s, but must occur once:\n%s", b.name, n, e.file, e.before)
		}
		changed[e.file] = text[:at] + e.after + text[at+len(e.before):]
	}
	return changed, nil
}

// findLines returns the offset at which lines occur in text, and the number of occurrences.
func findLines(text, lines string) (at, count int) {
	for from := 0; from <= len(text)-len(lines); from++ {
		k := strings.Index(text[from:], lines)
		if k < 0 {
			break
		}
		if from += k; from == 0 || text[from-1] == '\n' {
			at, count = from, count+1
		}
	}
	return at, count
}
