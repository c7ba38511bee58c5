package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

var detailColumns = []string{
	"load", "system", "ops/s", "slowest", "fastest", "99 %", "syncs/op", "CPU us/op", "allocs/op", "memory", "retries",
	"fdatasync", "round trip",
}

// detailRows returns the rows of the detailed terminal table, one for each system and load.
func detailRows(outcomes []loadResult) [][]string {
	var all [][]string
	for _, o := range outcomes {
		for _, name := range o.Systems {
			s := o.Samples[name]
			rates := sampleValues(s, func(s sample) float64 { return s.PerSecond })
			all = append(all, []string{
				o.Load.String(), name, formatCount(median(rates)), formatCount(slices.Min(rates)), formatCount(slices.Max(rates)), formatMicroseconds(o.latency(name)),
				fmt.Sprintf("%.3f", median(sampleValues(s, func(s sample) float64 { return s.Syncs }))),
				fmt.Sprintf("%.1f", median(sampleValues(s, func(s sample) float64 { return s.CPU }))),
				fmt.Sprintf("%.1f", median(sampleValues(s, func(s sample) float64 { return s.Allocs }))),
				formatMiB(int64(o.memory(name))),
				formatCount(sum(sampleValues(s, func(s sample) float64 { return float64(s.Retries) }))), formatMicroseconds(o.Fsync), formatMicroseconds(o.Trip),
			})
		}
	}
	return all
}

// rate returns a system's median operations per second, or 0 if the system was not measured.
func (o loadResult) rate(system string) float64 {
	return median(sampleValues(o.Samples[system], func(s sample) float64 { return s.PerSecond }))
}

// latency returns the median of a system's 99th percentiles.
func (o loadResult) latency(system string) time.Duration {
	return time.Duration(median(sampleValues(o.Samples[system], func(s sample) float64 { return float64(s.P99) })))
}

// memory returns the peak resident memory of a system's process.
func (o loadResult) memory(system string) float64 {
	if len(o.Samples[system]) == 0 {
		return 0
	}
	return slices.Max(sampleValues(o.Samples[system], func(s sample) float64 { return float64(s.Memory) }))
}

func (l load) label() string {
	what := fmt.Sprintf("writes, %s B", formatCount(float64(l.Bytes)))
	if l.Bytes >= 1024 && l.Bytes%1024 == 0 {
		what = fmt.Sprintf("writes, %d KiB", l.Bytes/1024)
	}
	if l.Reads {
		what = "reads"
	}
	return what + ", " + formatClients(l.Clients)
}

func formatClients(n int) string {
	if n == 1 {
		return "1 client"
	}
	return formatCount(float64(n)) + " clients"
}

// throughputReport builds two tables over all loads: operations per second, and memory.
func throughputReport(outcomes []loadResult) report {
	place := func(o loadResult) int {
		if i := slices.Index(defaultLoads, o.Load); i >= 0 {
			return i
		}
		return len(defaultLoads)
	}
	slices.SortStableFunc(outcomes, func(a, b loadResult) int { return cmp.Compare(place(a), place(b)) })
	systems, fewest, most := measuredSystems(outcomes)
	rates := comparison{metric: "operations a second", systems: systems, withBaseline: true, format: formatCount}
	systems = slices.DeleteFunc(slices.Clone(systems), func(k systemSpec) bool { return k.role == roleVariant })
	memory := comparison{metric: "peak process memory", systems: systems, lowerIsBetter: true, format: formatWholeMiB}
	var fsyncs []time.Duration
	for i, o := range outcomes {
		speed := row{Name: o.Load.label(), Values: o.valuesBySystem(o.rate)}

		rates.rows = append(rates.rows, speed)
		memory.rows = append(memory.rows, row{Name: o.Load.label(), Values: o.valuesBySystem(o.memory)})
		fsyncs = append(fsyncs, outcomes[i].Fsync)
	}
	r := comparisonReport(rates, memory)
	r.text = textTable(detailColumns, detailRows(outcomes), 2) + "\n" + r.text
	r.markdown = fmt.Sprintf("Medians of %s runs of %s; fdatasync took %s during the measurement. %s\n\n", formatRange(fewest, most),
		formatSeconds(outcomes[0].Turn), formatMicroseconds(median(fsyncs)), describeVersions(systems)) + r.markdown
	r.charts = []chart{throughputChart(systems, rates)}
	return r
}

// measuredSystems returns the systems that occur in the results, and the smallest and largest number of rounds.
func measuredSystems(outcomes []loadResult) (systems []systemSpec, fewest, most int) {
	fewest = outcomes[0].rounds()
	for _, k := range systemSpecs {
		if slices.ContainsFunc(outcomes, func(o loadResult) bool { return slices.Contains(o.Systems, k.name) }) {
			systems = append(systems, k)
		}
	}
	for _, o := range outcomes {
		fewest, most = min(fewest, o.rounds()), max(most, o.rounds())
	}
	return systems, fewest, most
}

func formatRange(fewest, most int) string {
	if fewest == most {
		return fmt.Sprint(most)
	}
	return fmt.Sprintf("%d to %d", fewest, most)
}

func (o loadResult) valuesBySystem(value func(system string) float64) map[string]float64 {
	values := make(map[string]float64)
	for _, name := range o.Systems {
		values[name] = value(name)
	}
	return values
}

// throughputChart draws each system's throughput as a fraction of the baseline's.
func throughputChart(systems []systemSpec, rates comparison) chart {
	c := chart{name: "libraries", title: "Library throughput relative to the baseline (limit = 1)", referenceValue: 1, referenceLabel: "limit"}
	for _, k := range systems {
		if k.role != roleBaseline {
			c.series = append(c.series, k.title)
		}
	}
	for _, r := range rates.rows {
		g := chartGroup{label: strings.Replace(r.Name, "writes, ", "", 1)}
		for _, k := range systems {
			if v := r.Values[k.name]; k.role != roleBaseline && r.Values["limit"] > 0 {
				g.bars = append(g.bars, chartBar{length: v / r.Values["limit"], text: formatCount(v)})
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

// formatCount formats a number with thousands separators.
func formatCount(v float64) string {
	digits := fmt.Sprintf("%.0f", v)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

func formatSeconds(d time.Duration) string { return fmt.Sprintf("%g s", d.Seconds()) }

func formatMicroseconds(d time.Duration) string {
	return fmt.Sprintf("%.0f us", float64(d.Nanoseconds())/1000)
}

// formatLatency formats a number of seconds as milliseconds.
func formatLatency(seconds float64) string { return fmt.Sprintf("%.2f ms", seconds*1000) }

func formatWholeMiB(bytes float64) string { return fmt.Sprintf("%.0f MiB", bytes/(1<<20)) }

func formatMilliseconds(d time.Duration) string { return formatCount(float64(d)/1e6) + " ms" }

func formatMiB[T ~int64 | ~uint64](n T) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }
