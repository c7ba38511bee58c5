package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
)

// seedsFile has a line for each bug of the simulators, sorted by name: the name, and a seed that has found the bug.
const seedsFile = mutantsDir + "/seeds.txt"

// rememberedSeeds is the content of seedsFile. The zero value has no seeds, and saves none.
type rememberedSeeds struct {
	file  string
	byBug map[string]uint64
}

func readSeeds(file string) (rememberedSeeds, error) {
	s := rememberedSeeds{file: file, byBug: map[string]uint64{}}
	text, err := os.ReadFile(file)
	if err != nil {
		return s, err
	}
	for line := range strings.Lines(string(text)) {
		var name string
		var seed uint64
		if _, err := fmt.Sscanln(line, &name, &seed); err != nil {
			return s, fmt.Errorf("%s: the line %q must be a bug's name and a seed: %w", file, line, err)
		}
		s.byBug[name] = seed
	}
	return s, nil
}

// save records a bug's seed. It replaces the file atomically, because the process may be killed at any time.
func (s rememberedSeeds) save(name string, seed uint64) error {
	if s.file == "" || s.byBug[name] == seed {
		return nil
	}
	s.byBug[name] = seed
	var text []byte
	for _, name := range slices.Sorted(maps.Keys(s.byBug)) {
		text = fmt.Appendln(text, name, s.byBug[name])
	}
	if err := os.WriteFile(s.file+".new", text, 0o600); err != nil {
		return err
	}
	return os.Rename(s.file+".new", s.file)
}
