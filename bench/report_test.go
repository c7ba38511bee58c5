package main

import (
	"strings"
	"testing"

	"github.com/oarlock/oarlock/config"
)

func TestOnlyTheTextBetweenTheMarkersIsReplaced(t *testing.T) {
	page := "# Page\n\n<!-- bench a -->\nold\n<!-- bench end a -->\n\ntext\n\n<!-- bench b -->\nkept\n<!-- bench end b -->\n"
	got, err := replaceBetweenMarkers(page, "a", "new\n")
	if err != nil {
		t.Fatal(err)
	}
	if want := strings.Replace(page, "\nold\n", "\n\nnew\n\n", 1); got != want {
		t.Fatal(got)
	}
	if again, err := replaceBetweenMarkers(got, "a", "new"); err != nil || again != got {
		t.Fatalf("%v: %s", err, again)
	}
	if _, err := replaceBetweenMarkers(page, "c", "new"); err == nil {
		t.Fatal("marks that are not there were found")
	}
}

func TestMemoryReportShowsExceededLimitsAndLostLeadership(t *testing.T) {
	for want, change := range map[string]func(*memberStats){
		"| within |":                             func(*memberStats) {},
		"| ABOVE |":                              func(s *memberStats) { s.Queues[0].Counted = 101 },
		"| **used above idle** | **50.0 MiB** |": func(s *memberStats) { s.Peak = 100 << 20 },
		"was leader 33 % of the time":            func(s *memberStats) { s.Led = 3 },
	} {
		s := memberStats{Led: 9, Samples: 9, Idle: 50 << 20, Peak: 60 << 20, Queues: []queueStats{{Name: "inbox", Max: 100, Sampled: 90, Counted: 100}}}
		change(&s)
		tr := memoryTrial{config: config.Default(), overload: &overload{}, stalledReader: &stalledReader{}}
		if page := tr.report(s).markdown; !strings.Contains(page, want) {
			t.Errorf("want %q in\n%s", want, page)
		}
	}
}
