package seglog

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
)

// Options configures a store. Fields left at zero use their defaults.
type Options struct {
	// SegmentBytes is the size of a segment file. A segment exceeds this size if a single save would not otherwise fit,
	// or if the metadata of all groups takes more than a fifth of it.
	// If PrepareSegments is enabled, the first segment is 1/32 of this size, and each new segment doubles until the
	// full size is reached. Default: 64 MiB. Range: 64 KiB to 1 GiB.
	SegmentBytes int
	// PrepareSegments is the number of segments to zero-fill in advance, which speeds up syncs. A negative value
	// disables zero-filling. Default: 1, or disabled if FS is set.
	PrepareSegments int
	// CloseTimeout is the maximum time that Close waits for the disk. Default: 10 s.
	CloseTimeout time.Duration
	// Logger receives log lines. Default: nothing is logged.
	Logger *slog.Logger
	// FS overrides the file system, for tests. Default: the operating system's file system.
	FS vfs.FS
	// Random overrides the source of randomness, for simulations. Default: the operating system's random number
	// generator.
	Random io.Reader
	// Now is the clock, for simulations. Default: time.Now.
	Now func() time.Time
}

const (
	segmentBytesDefault = 64 << 20
	segmentBytesMin     = 64 << 10
	segmentBytesMax     = 1 << 30
	firstSegmentDivisor = 32 // The first segment has 1/32 of SegmentBytes.
	prepareSegmentsMax  = 16
	closeTimeoutDefault = 10 * time.Second
)

// withDefaults returns o with each zero field set to its default.
func (o Options) withDefaults() Options {
	o.SegmentBytes = cmp.Or(o.SegmentBytes, segmentBytesDefault)
	if o.PrepareSegments == 0 && o.FS == nil {
		o.PrepareSegments = 1
	}
	o.PrepareSegments = max(o.PrepareSegments, 0)
	o.CloseTimeout = cmp.Or(o.CloseTimeout, closeTimeoutDefault)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.FS == nil {
		o.FS = storedir.PrivateFS(vfs.Default)
	}
	if o.Random == nil {
		o.Random = rand.Reader
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	return o
}

// nextCapacity returns the capacity of the segment that follows one of the given capacity. For an argument of 0, it
// returns the capacity of the first segment.
func (o Options) nextCapacity(capacity int64) int64 {
	most := int64(o.SegmentBytes)
	if o.PrepareSegments == 0 {
		return most // Without preallocation, a large capacity wastes no disk space.
	}
	return min(most, max(2*capacity, most/firstSegmentDivisor, segmentBytesMin))
}

// prepareThreshold returns the number of used bytes at which the log starts preparing the next segment file. While
// segments are still doubling in size, preparation starts earlier, because the next file takes twice as long to write.
func (o Options) prepareThreshold(capacity int64) int64 {
	if capacity < int64(o.SegmentBytes) {
		return capacity / 4
	}
	return capacity / 2
}

// Validate returns an error that lists all invalid settings.
func (o Options) Validate() error {
	var errs []error
	if n := o.SegmentBytes; n != 0 && (n < segmentBytesMin || n > segmentBytesMax) {
		errs = append(errs, fmt.Errorf("seglog: SegmentBytes is %d, must be from %d to %d", n, segmentBytesMin, segmentBytesMax))
	}
	if o.PrepareSegments > prepareSegmentsMax {
		errs = append(errs, fmt.Errorf("seglog: PrepareSegments is %d, must be at most %d", o.PrepareSegments, prepareSegmentsMax))
	}
	if o.CloseTimeout < 0 {
		errs = append(errs, fmt.Errorf("seglog: CloseTimeout is %s, must not be negative", o.CloseTimeout))
	}
	return errors.Join(errs...)
}
