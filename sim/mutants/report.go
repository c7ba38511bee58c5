package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"
)

// report prints each result at once, and collects the verdict. Several goroutines may use it.
type report struct {
	out   io.Writer
	began time.Time
	total int // the number of bugs to find

	mu    sync.Mutex
	found int
	errs  []error
}

func (r *report) printf(format string, args ...any) {
	//nolint:errcheck // A failed write to the terminal cannot be reported.
	fmt.Fprintf(r.out, "%8v  %s\n", time.Since(r.began).Round(time.Second), fmt.Sprintf(format, args...))
}

// note prints a line of progress.
func (r *report) note(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.printf(format, args...)
}

// pass records that a bug was found, and that its control has passed.
func (r *report) pass(b *bug, how string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.found++
	r.printf("%3d of %d  %-48s %s", r.found, r.total, b.name, how)
}

// fail makes the run fail. An error that many bugs share, such as that of a build, is printed once.
func (r *report) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.ContainsFunc(r.errs, func(known error) bool { return errors.Is(known, err) }) {
		r.errs = append(r.errs, err)
		r.printf("FAILED: %v", err)
	}
}

// finish prints the summary. It returns nil only if all bugs were found, and nothing has failed.
func (r *report) finish() error {
	r.note("%d of %d bugs were found, each by a seed or a test that passes without the bug", r.found, r.total)
	if r.found < r.total {
		r.errs = append(r.errs, fmt.Errorf("%d of %d bugs were not found", r.total-r.found, r.total))
	}
	return errors.Join(r.errs...)
}
