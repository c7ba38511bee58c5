package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

var columns = []string{
	"load", "system", "ops/s", "slowest", "fastest", "99 %", "syncs/op", "CPU us/op", "allocs/op", "memory", "retries",
	"fdatasync", "round trip",
}

// details returns the rows of the detailed terminal table, one for each system and load.
func details(outcomes []outcome) [][]string {
	var all [][]string
	for _, o := range outcomes {
		for _, name := range o.Systems {
			s := o.Samples[name]
			rates := of(s, func(s sample) float64 { return s.PerSecond })
			all = append(all, []string{
				o.Load.String(), name, count(median(rates)), count(slices.Min(rates)), count(slices.Max(rates)), micros(o.latency(name)),
				fmt.Sprintf("%.3f", median(of(s, func(s sample) float64 { return s.Syncs }))),
				fmt.Sprintf("%.1f", median(of(s, func(s sample) float64 { return s.CPU }))),
				fmt.Sprintf("%.1f", median(of(s, func(s sample) float64 { return s.Allocs }))),
				mebibytes(int64(o.memory(name))),
				count(sum(of(s, func(s sample) float64 { return float64(s.Retries) }))), micros(o.Fsync), micros(o.Trip),
			})
		}
	}
	return all
}

// rate returns a system's median operations per second, or 0 if the system was not measured.
func (o outcome) rate(system string) float64 {
	return median(of(o.Samples[system], func(s sample) float64 { return s.PerSecond }))
}

// latency returns the median of a system's 99th percentiles.
func (o outcome) latency(system string) time.Duration {
	return time.Duration(median(of(o.Samples[system], func(s sample) float64 { return float64(s.P99) })))
}

// memory returns the peak resident memory of a system's process.
func (o outcome) memory(system string) float64 {
	if len(o.Samples[system]) == 0 {
		return 0
	}
	return slices.Max(of(o.Samples[system], func(s sample) float64 { return float64(s.Memory) }))
}

func (l load) words() string {
	what := fmt.Sprintf("writes, %s B", count(float64(l.Bytes)))
	if l.Bytes >= 1024 && l.Bytes%1024 == 0 {
		what = fmt.Sprintf("writes, %d KiB", l.Bytes/1024)
	}
	if l.Reads {
		what = "reads"
	}
	return what + ", " + clients(l.Clients)
}

func clients(n int) string {
	if n == 1 {
		return "1 client"
	}
	return count(float64(n)) + " clients"
}

// throughputReport builds three tables over all loads: operations per second, 99th percentiles of writes, and memory.
func throughputReport(outcomes []outcome) report {
	place := func(o outcome) int {
		if i := slices.Index(defaultLoads, o.Load); i >= 0 {
			return i
		}
		return len(defaultLoads)
	}
	slices.SortStableFunc(outcomes, func(a, b outcome) int { return cmp.Compare(place(a), place(b)) })
	systems, fewest, most := measured(outcomes)
	rates := comparison{what: "operations a second", systems: systems, ruled: true, show: count}
	latency := comparison{what: "99th percentile", systems: systems, less: true, show: milli}
	memory := comparison{what: "peak process memory", systems: systems, less: true, show: wholeMebibytes}
	var fsyncs []time.Duration
	for i, o := range outcomes {
		speed := row{Name: o.Load.words(), Values: o.of(o.rate)}

		rates.rows = append(rates.rows, speed)
		if !o.Load.Reads {
			slow := o.of(func(name string) float64 { return o.latency(name).Seconds() })
			latency.rows = append(latency.rows, row{Name: o.Load.words(), Values: slow})
		}
		memory.rows = append(memory.rows, row{Name: o.Load.words(), Values: o.of(o.memory)})
		fsyncs = append(fsyncs, outcomes[i].Fsync)
	}
	r := compared(rates, latency, memory)
	r.text = textTable(columns, details(outcomes), 2) + "\n" + r.text
	r.markdown = fmt.Sprintf("Medians of %s runs of %s; fdatasync took %s during the measurement. %s\n\n", span(fewest, most),
		seconds(outcomes[0].Turn), micros(median(fsyncs)), versions(systems)) + r.markdown
	r.charts = []chart{throughputChart(systems, rates)}
	return r
}

// measured returns the systems that occur in the results, and the smallest and largest number of rounds.
func measured(outcomes []outcome) (systems []kind, fewest, most int) {
	fewest = outcomes[0].rounds()
	for _, k := range kinds {
		if slices.ContainsFunc(outcomes, func(o outcome) bool { return slices.Contains(o.Systems, k.name) }) {
			systems = append(systems, k)
		}
	}
	for _, o := range outcomes {
		fewest, most = min(fewest, o.rounds()), max(most, o.rounds())
	}
	return systems, fewest, most
}

func span(fewest, most int) string {
	if fewest == most {
		return fmt.Sprint(most)
	}
	return fmt.Sprintf("%d to %d", fewest, most)
}

func (o outcome) of(value func(system string) float64) map[string]float64 {
	values := make(map[string]float64)
	for _, name := range o.Systems {
		values[name] = value(name)
	}
	return values
}

// throughputChart draws each system's throughput as a fraction of the baseline's.
func throughputChart(systems []kind, rates comparison) chart {
	c := chart{name: "libraries", title: "Library throughput relative to the baseline (limit = 1)", unit: 1, unitIs: "limit"}
	for _, k := range systems {
		if k.role != ruler {
			c.series = append(c.series, k.title)
		}
	}
	for _, r := range rates.rows {
		g := chartGroup{label: strings.Replace(r.Name, "writes, ", "", 1)}
		for _, k := range systems {
			if v := r.Values[k.name]; k.role != ruler && r.Values["limit"] > 0 {
				g.bars = append(g.bars, chartBar{length: v / r.Values["limit"], text: count(v)})
			}
		}
		c.groups = append(c.groups, g)
	}
	return c
}

func sum(values []float64) (total float64) {
	for _, v := range values {
		total += v
	}
	return total
}

// count formats a number with thousands separators.
func count(v float64) string {
	digits := fmt.Sprintf("%.0f", v)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

func seconds(d time.Duration) string { return fmt.Sprintf("%g s", d.Seconds()) }

func micros(d time.Duration) string { return fmt.Sprintf("%.0f us", float64(d.Nanoseconds())/1000) }

// milli formats a number of seconds as milliseconds.
func milli(seconds float64) string { return fmt.Sprintf("%.2f ms", seconds*1000) }

func wholeMebibytes(bytes float64) string { return fmt.Sprintf("%.0f MiB", bytes/(1<<20)) }
