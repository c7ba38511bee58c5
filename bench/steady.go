package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// callTimeout is far above every pause, so that the tables show how long a call waits.
const callTimeout = 30 * time.Second

// period describes the calls that were due between two lines of a worker's input. Times are in seconds.
type period struct {
	Calls, Failed int
	Longest       float64 // of all calls, also the failed ones
	Pause         float64 // the longest time from a write that was due until any write succeeded
	Read, Write   float64 // medians
	Error         string  // of a failed call
}

// callSteadily is the worker of a job with a rate. One line of input starts the calls, and the next one ends them. It
// answers the first with an empty period. bindings/fleet.py follows the same protocol.
func (t target) callSteadily(j job) error {
	input, output := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	for input.Scan() {
		if err := output.Encode(period{}); err != nil {
			return err
		}
		running, stop := context.WithCancel(context.Background())
		go func() {
			input.Scan()
			stop()
		}()
		if err := output.Encode(t.keepRate(running, j, sleepPrecisely)); err != nil {
			return err
		}
	}
	return errors.Join(input.Err(), t.close())
}

// sleepPrecisely replaces time.Sleep, which is up to a millisecond late. That would be a large part of a call's time.
func sleepPrecisely(d time.Duration) {
	left := unix.NsecToTimespec(max(0, d.Nanoseconds()))
	for errors.Is(unix.Nanosleep(&left, &left), unix.EINTR) {
	}
}

// keepRate starts each call when it is due, whether or not earlier ones have returned. Otherwise a pause would delay only
// one call for each client. It returns when running is done and all calls have returned.
func (t target) keepRate(running context.Context, j job, sleep func(time.Duration)) (p period) {
	var calls sync.WaitGroup
	var mu sync.Mutex
	var reads, writes []float64
	var writesDue, successes []time.Time
	for due := time.Now(); running.Err() == nil; p.Calls++ {
		call, times, client, since := t.read, &reads, p.Calls, due
		isWrite := rand.IntN(2) == 0
		if isWrite {
			call, times = t.write, &writes
			writesDue = append(writesDue, due)
		}
		calls.Go(func() {
			ctx, cancel := context.WithDeadline(context.Background(), since.Add(callTimeout))
			defer cancel()
			err := call(ctx, client)
			took := time.Since(since).Seconds()
			mu.Lock()
			defer mu.Unlock()
			*times, p.Longest = append(*times, took), max(p.Longest, took)
			if err != nil {
				p.Failed, p.Error = p.Failed+1, err.Error()
			} else if isWrite {
				successes = append(successes, time.Now())
			}
		})
		due = due.Add(time.Second / time.Duration(j.Rate))
		sleep(time.Until(due))
	}
	calls.Wait()
	p.Pause = longestPause(writesDue, append(successes, time.Now())).Seconds()
	if reads != nil && writes != nil {
		p.Read, p.Write = median(reads), median(writes)
	}
	return p
}

// longestPause returns the longest time from a start to the next end. The ends are sorted, and no start is after the last.
func longestPause(starts, ends []time.Time) (longest time.Duration) {
	for _, start := range starts {
		next, _ := slices.BinarySearchFunc(ends, start, time.Time.Compare)
		longest = max(longest, ends[next].Sub(start))
	}
	return longest
}
