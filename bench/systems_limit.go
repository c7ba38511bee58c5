package main

import "github.com/oarlock/oarlock/bench/limit"

// limitSystem adapts the baseline to the System interface.
type limitSystem struct{ *limit.Cluster }

func (limitSystem) Retries() uint64 { return 0 }

// startLimit starts the baseline with logs in plain files or in Pebble. The baseline cannot restart.
func startLimit(pebble bool, dir string) (System, error) {
	c, err := limit.Start(dir, limit.Options{Pebble: pebble})
	if err != nil {
		return nil, err
	}
	return limitSystem{c}, nil
}
