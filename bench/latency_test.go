package main

import (
	"testing"
	"time"
)

func TestQuantileErrorIsAtMostOneThirtieth(t *testing.T) {
	for _, unit := range []time.Duration{1, 7, time.Microsecond, 3 * time.Millisecond, time.Second} {
		var l latencyHistogram
		for i := range 1000 {
			l.add(time.Duration(i) * unit)
		}
		for _, part := range []float64{0, 0.5, 0.99} {
			want := time.Duration(part*1000) * unit
			if got := l.quantile(part); got > want || got < want-want/30 {
				t.Errorf("unit %s: %g is %s, want %s", unit, part, got, want)
			}
		}
	}
	if got := new(latencyHistogram).quantile(0.99); got != 0 {
		t.Errorf("%s without an operation", got)
	}
}
