package main

import (
	"strings"
	"testing"
	"time"
)

func TestGroupsTrialFillsEveryColumn(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds")
	}
	t.Parallel()
	trial := &groupsTrial{
		env: &environment{dir: t.TempDir(), quiet: true}, system: groupsOarlock, count: 5, during: 50 * time.Millisecond, timeout: time.Minute,
	}
	if err := trial.run(); err != nil {
		t.Fatal(err)
	}
	if row := strings.Join(trial.row, ", "); len(trial.row) != 10 || strings.Contains(row, "over") {
		t.Errorf("the row is incomplete: %s", row)
	}
}
