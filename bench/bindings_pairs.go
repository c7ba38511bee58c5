package main

import (
	"fmt"
	"slices"
)

// Go, C and C++ differ by less than the machine's speed varies between two runs. So they are also compared in many short
// runs that follow each other directly.
const (
	paired         = "paired" // in the place of a way, in the keys of rates
	pairsEachRound = 10
	pairSeconds    = 0.1
)

// measurePairs adds the short runs of one round.
func (b *bindingsTrial) measurePairs(clients int) error {
	compiled := slices.DeleteFunc(slices.Clone(b.languages), func(p *counterProcess) bool { return p.name == "Python" })
	for range pairsEachRound {
		slices.Reverse(compiled)
		for _, p := range compiled {
			rate, err := p.turn(pairSeconds, clients, "async")
			if err != nil {
				return fmt.Errorf("%s: %w", p.name, err)
			}
			key := rateKey(p.name, clients, paired)
			b.rates[key] = append(b.rates[key], rate)
		}
	}
	return nil
}

// medianRatio divides each rate by the one that was measured next to it.
func medianRatio(rates, others []float64) float64 {
	ratios := make([]float64, len(rates))
	for i := range rates {
		ratios[i] = rates[i] / others[i]
	}
	return median(ratios)
}
