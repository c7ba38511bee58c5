package main

import (
	"fmt"

	"github.com/oarlock/oarlock/config"
)

// memoryLimit is one configured limit on a server's memory.
type memoryLimit struct {
	name  string
	bytes int64
}

// unreadBytesMax is the default of server.ClientOptions.UnreadBytesMax.
const unreadBytesMax = 16 << 20

// limits returns the limits that apply with one group, one live follower and one stalled reader. Each limit counts in
// full, although the queues share some of their bytes.
func (t *memoryTrial) limits() []memoryLimit {
	z := t.config.Sizes
	all := []memoryLimit{
		{"inbox", int64(z.InboxBytesMax)}, {"uncommitted", int64(z.UncommittedBytesMax)}, {"unapplied", int64(z.UnappliedBytesMax)},
		{"tail", int64(z.TailBytesMax)}, {"in flight to the live follower", int64(z.InflightBytesMax)},
	}
	if t.withStalledReader {
		all = append(all, memoryLimit{"one client's unread results", unreadBytesMax})
	}
	return all
}

// memtables is the number of memtables that the Pebble log may hold at once (see pebblelog.Options).
const memtables = 2

func (t *memoryTrial) report(s memberStats) report {
	columns := []string{"leader's queue", "limit", "sampled peak", "peak recorded by the queue", "refusals", "peak versus limit"}
	var rows [][]string
	for _, q := range s.Queues {
		verdict := "within"
		if max(q.Sampled, q.Counted) > q.Max {
			verdict = "ABOVE"
		}
		rows = append(rows, []string{q.Name, formatMiB(q.Max), formatMiB(q.Sampled), formatMiB(q.Counted), formatCount(float64(q.Refused)), verdict})
	}
	var sum int64
	var rest [][]string
	for _, b := range t.limits() {
		sum += b.bytes
		rest = append(rest, []string{"limit: " + b.name, formatMiB(b.bytes)})
	}
	rest = append(rest, []string{"sum of these limits", formatMiB(sum)})
	if t.config.Log.Kind == config.LogPebble {
		log := int64(memtables*t.config.Log.MemtableBytes + t.config.Log.CacheBytes)
		rest = append(rest, []string{"the log's memtables and cache", formatMiB(log)})
	}
	rest = append(rest,
		[]string{"resident when idle", formatMiB(s.Idle)},
		[]string{"peak resident", formatMiB(s.Peak)},
		[]string{"peak live heap after a garbage collection", formatMiB(s.Live)},
		[]string{"peak outside the Go runtime", formatMiB(s.Outside)},
		[]string{"**used above idle**", "**" + formatMiB(s.Peak-s.Idle) + "**"})
	var r report
	summary := fmt.Sprintf("The leader's status was sampled %s times; the server was leader %.0f %% of the time. Of the 64 KiB commands, %s were answered, %s had an unknown outcome, and %s were still rejected as busy after retries.\n"+
		"The client that never reads its results sent %s queries for a 1 MiB value (disconnections: %s).",
		formatCount(float64(s.Samples)), 100*float64(s.Led)/float64(max(s.Samples, 1)),
		formatCount(float64(t.overload.answered.Load())), formatCount(float64(t.overload.unknown.Load())), formatCount(float64(t.overload.refused.Load())),
		formatCount(float64(t.stalledReader.sent.Load())), formatCount(float64(t.stalledReader.dropped.Load())))
	what := []string{"the leader's memory", ""}
	r.text = textTable(columns, rows, 1) + "\n" + textTable(what, stripBold(rest), 1) + "\n" + summary + "\n"
	r.markdown = summary + "\n\n" + markdownTable(columns, rows, 1) + "\n" + markdownTable(what, rest, 1)
	return r
}

// stripBold removes Markdown's bold markers from the cells, for output on a terminal.
func stripBold(rows [][]string) [][]string {
	var all [][]string
	for _, row := range rows {
		var cells []string
		for _, cell := range row {
			if len(cell) > 4 && cell[:2] == "**" {
				cell = cell[2 : len(cell)-2]
			}
			cells = append(cells, cell)
		}
		all = append(all, cells)
	}
	return all
}
