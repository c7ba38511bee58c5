package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// ordinaryTest is the Go, C or Python test that a bug names in its line "Found by".
type ordinaryTest struct {
	language string
	command  []string
	failure  string // The command prints this if that test has run and failed, but not if a build has failed.
}

// parseTest parses "go PACKAGE TEST [FLAG...]", "c TEST" or "python FILE::TEST".
func parseTest(goTool, finder string) (ordinaryTest, error) {
	switch w := strings.Fields(finder); {
	case len(w) >= 3 && w[0] == "go":
		command := []string{goTool, "test", "-count=1", "-vet=off", "-failfast", w[1], "-run=^" + w[2] + "$"}
		return ordinaryTest{w[0], append(command, w[3:]...), "--- FAIL: " + w[2] + " "}, nil
	case len(w) == 2 && w[0] == "c":
		return ordinaryTest{w[0], []string{"sh", "scripts/c.sh", "short", "tests", w[1]}, "FAILED " + w[1] + " "}, nil
	case len(w) == 2 && w[0] == "python":
		return ordinaryTest{w[0], []string{"sh", "scripts/python.sh", "short", w[1], "-n0", "-x", "--tb=short"}, "FAILED " + w[1]}, nil
	}
	return ordinaryTest{}, fmt.Errorf("%q must be `go PACKAGE TEST`, `c TEST` or `python FILE::TEST`", finderMark+finder)
}

// moduleCopy is a copy of the module in which bugs are inserted. An overlay would not reach Python's files, or the
// programs that tests and scripts build.
type moduleCopy struct {
	builder
	path       string
	hasLibrary bool // The library and the command in the copy are built from its current files.
}

// searchInTests runs the test of each bug without the bug and with it, and reports each result.
func searchInTests(b builder, bugs []bug, r *report) error {
	if len(bugs) == 0 {
		return nil
	}
	m := &moduleCopy{builder: b, path: filepath.Join(b.dir, "_module")}
	if err := m.create(); err != nil {
		return err
	}
	// The controls and the bugs in Python's files run first, because they share one build of the library.
	controls := map[string]error{}
	for _, with := range bugs {
		if _, done := controls[with.finder]; !done {
			r.note("control: %s", with.finder)
			controls[with.finder] = m.runControl(with.finder)
		}
	}
	for _, inLibrary := range []bool{false, true} {
		for _, with := range bugs {
			if with.changesLibrary() != inLibrary {
				continue
			}
			if err := controls[with.finder]; err != nil {
				r.fail(err)
			} else if err := m.find(&with, r); err != nil {
				return err
			}
		}
	}
	return nil
}

func (b *bug) changesLibrary() bool {
	return slices.ContainsFunc(b.edits, func(e edit) bool { return !strings.HasSuffix(e.file, ".py") })
}

// create copies the module's files, without its history and the results of its builds.
func (m *moduleCopy) create() error {
	return fs.WalkDir(os.DirFS(m.root), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		from, to := filepath.Join(m.root, name), filepath.Join(m.path, name)
		isSkipped := slices.Contains([]string{".git", ".venv", "bin", "build", "dist"}, name)
		switch {
		case entry.IsDir() && isSkipped:
			return fs.SkipDir
		case entry.IsDir():
			return os.MkdirAll(to, 0o700)
		case isSkipped || !entry.Type().IsRegular():
			return nil
		}
		content, err := os.ReadFile(from)
		if err != nil {
			return err
		}
		return os.WriteFile(to, content, 0o700) // Some files are scripts.
	})
}

func (m *moduleCopy) runControl(finder string) error {
	test, err := m.prepare(finder)
	if err != nil {
		return err
	}
	if out, err := m.run(m.path, test.command...); err != nil {
		return fmt.Errorf("without a bug, `%s` fails: %w\n%s", finder, err, lastLines(out))
	}
	return nil
}

// find inserts a bug, reports whether its test finds it, and removes it. After an error, the copy must not be used again.
func (m *moduleCopy) find(with *bug, r *report) error {
	changed, err := with.apply(m.path)
	if err != nil {
		r.fail(err)
		return nil
	}
	original := map[string]string{}
	for name := range changed {
		content, err := os.ReadFile(filepath.Join(m.path, name))
		if err != nil {
			return err
		}
		original[name] = string(content)
	}
	if err := m.write(with, changed); err != nil {
		return err
	}
	if err := m.expectFailure(with); err != nil {
		r.fail(fmt.Errorf("%s: %w", with.name, err))
	} else {
		r.pass(with, with.finder)
	}
	return m.write(with, original)
}

// write replaces the files that a bug changes.
func (m *moduleCopy) write(with *bug, files map[string]string) error {
	m.hasLibrary = m.hasLibrary && !with.changesLibrary()
	for name, text := range files {
		file := filepath.Join(m.path, name)
		before, err := os.Stat(file)
		if err != nil {
			return err
		}
		// Python would use stale bytecode if the file kept its size and the second of its last change.
		changedAt := before.ModTime().Add(time.Second)
		if err := errors.Join(os.WriteFile(file, []byte(text), 0o600), os.Chtimes(file, changedAt, changedAt)); err != nil {
			return err
		}
	}
	return nil
}

// expectFailure returns nil if the bug's test fails with the bug's text.
func (m *moduleCopy) expectFailure(with *bug) error {
	test, err := m.prepare(with.finder)
	if err != nil {
		return err
	}
	out, err := m.run(m.path, test.command...)
	switch {
	case err == nil:
		return fmt.Errorf("`%s` does not find the bug", with.finder)
	case !strings.Contains(out, test.failure):
		return fmt.Errorf("`%s` has no verdict: %w\n%s", with.finder, err, lastLines(out))
	case !strings.Contains(out, with.rule):
		return fmt.Errorf("`%s` fails without the text %q:\n%s", with.finder, with.rule, lastLines(out))
	}
	return nil
}

// prepare builds what a test needs.
func (m *moduleCopy) prepare(finder string) (ordinaryTest, error) {
	test, err := parseTest(m.goTool, finder)
	if err != nil || test.language == "go" {
		return test, err
	}
	if !m.hasLibrary {
		if out, err := m.run(m.path, "sh", "scripts/lib.sh", "wheel"); err != nil {
			return test, fmt.Errorf("the library does not compile: %w\n%s", err, lastLines(out))
		}
		m.hasLibrary = true
	}
	venv := filepath.Join(m.path, "build", "venv")
	if _, err := os.Lstat(venv); err == nil || test.language != "python" {
		return test, nil
	}
	if out, err := m.run(m.root, "sh", "scripts/python.sh", "venv"); err != nil {
		return test, fmt.Errorf("cannot install the tools for Python's tests: %w\n%s", err, lastLines(out))
	}
	return test, os.Symlink(filepath.Join(m.root, "build", "venv"), venv)
}

func (m *moduleCopy) run(dir string, command ...string) (string, error) {
	c := exec.Command(command[0], command[1:]...)
	c.Dir, c.Env = dir, append(os.Environ(), "GO="+m.goTool, "GOGC="+cmp.Or(os.Getenv("GOGC"), "400"))
	out, err := c.CombinedOutput()
	return string(out), err
}

func lastLines(text string) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(0, len(lines)-40):], "\n")
}
