package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
)

// builder compiles the tests of a simulator, with or without a planted bug.
type builder struct {
	goTool string // the path of the go command
	root   string // the root directory of the module
	dir    string // the directory for build output
}

// build compiles a test binary of a simulator with the changed files, and returns its path. It uses a build overlay, so
// the module's files stay unchanged. That overlay includes the overlay file base, if there is one.
func (b *builder) build(simulator, name string, changed map[string]string, base string) (string, error) {
	overlay, err := b.writeOverlay(name, changed, base)
	if err != nil {
		return "", err
	}
	binary := filepath.Join(b.dir, name+".test")
	c := exec.Command(b.goTool, "test", "-c", "-vet=off", "-ldflags", "-s -w", "-o", binary, "-overlay", overlay, "./"+simulator)
	c.Dir = b.root
	if out, err := c.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%s does not compile: %w\n%s", name, err, out)
	}
	return binary, nil
}

// writeBugOverlay calls writeOverlay with the files that a bug changes.
func (b *builder) writeBugOverlay(with *bug) (string, error) {
	changed, err := with.apply(b.root)
	if err != nil {
		return "", err
	}
	return b.writeOverlay(with.name, changed, "")
}

// writeOverlay writes the changed files and the overlay file that maps to them, and returns the path of the overlay
// file.
func (b *builder) writeOverlay(name string, changed map[string]string, base string) (string, error) {
	dir := filepath.Join(b.dir, "_"+name) // The underscore makes `./...` skip the directory if it is left behind.
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	if base != "" {
		text, err := os.ReadFile(base)
		if err != nil {
			return "", err
		}
		if err := json.Unmarshal(text, &overlay); err != nil {
			return "", fmt.Errorf("%s: %w", base, err)
		}
	}
	for file, text := range changed {
		to := filepath.Join(dir, strconv.Itoa(len(overlay.Replace))+".go")
		if err := os.WriteFile(to, []byte(text), 0o600); err != nil {
			return "", err
		}
		overlay.Replace[filepath.Join(b.root, filepath.FromSlash(file))] = to
	}
	list, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	file := filepath.Join(dir, "overlay.json")
	return file, os.WriteFile(file, list, 0o600)
}
