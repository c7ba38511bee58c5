package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestResultsOfEarlierRunsAreLoaded(t *testing.T) {
	path := filepath.Join(t.TempDir(), "results.json")
	first, err := openResults[row](path)
	if err != nil || len(first.All) != 0 {
		t.Fatal(first, err)
	}
	if err := first.save("a machine", []row{{Name: "x", Values: map[string]float64{"limit": 2}}}); err != nil {
		t.Fatal(err)
	}
	again, err := openResults[row](path)
	if err != nil || again.On != "a machine" || len(again.All) != 1 || again.All[0].Values["limit"] != 2 {
		t.Fatalf("%+v, %v", again, err)
	}
	if err := os.WriteFile(path, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := openResults[row](path); err == nil {
		t.Error("half a file was accepted")
	}
}
