package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
)

// resultsUsage is the help text of the -results flag.
const resultsUsage = "collect results from several invocations in this file, and report them together"

// results holds the measurements of this invocation and of earlier ones. If path is empty, they are not written to a
// file.
type results[T any] struct {
	On  string // date and machine of the newest measurement
	All []T

	path string
}

func openResults[T any](path string) (*results[T], error) {
	r := &results[T]{path: path}
	if path == "" {
		return r, nil
	}
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		err = json.Unmarshal(content, r)
	}
	if err != nil {
		return nil, fmt.Errorf("-results: %w", err)
	}
	return r, nil
}

// save replaces all results, and writes them to the file.
func (r *results[T]) save(on string, all []T) error {
	r.On, r.All = on, all
	if r.path == "" {
		return nil
	}
	content, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return os.WriteFile(r.path, content, 0o644)
}
