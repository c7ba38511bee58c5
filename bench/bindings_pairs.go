package main

import (
	"fmt"
	"slices"
)

// The differences between Go, C and C++ are smaller than the machine's variation between two long runs. These languages
// are therefore also compared in many short, back-to-back runs.
const (
	modePaired    = "paired" // passed to rateKey as the mode of the short, back-to-back runs
	pairsPerRound = 10
	pairSeconds   = 0.1
)

// measurePairs measures the short runs of one round.
func (b *bindingsTrial) measurePairs(clients int) error {
	compiled := slices.DeleteFunc(slices.Clone(b.languages), func(p *counterProcess) bool { return p.name == "Python" })
	for range pairsPerRound {
		slices.Reverse(compiled)
		for _, p := range compiled {
			rate, err := p.measure(pairSeconds, clients, "async")
			if err != nil {
				return fmt.Errorf("%s: %w", p.name, err)
			}
			key := rateKey(p.name, clients, modePaired)
			b.rates[key] = append(b.rates[key], rate)
		}
	}
	return nil
}

// medianRatio returns the median of rates[i] / others[i].
func medianRatio(rates, others []float64) float64 {
	ratios := make([]float64, len(rates))
	for i := range rates {
		ratios[i] = rates[i] / others[i]
	}
	return median(ratios)
}
