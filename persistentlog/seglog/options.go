package seglog

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
)

// Options are the settings of a store. The zero value has all defaults.
type Options struct {
	// SegmentBytes is the size of a segment. A larger save gets a longer one. Default 64 MiB, from 64 KiB to 1 GiB.
	// If segments are prepared, the first one has 1/32 of this size, and the size doubles with each further segment.
	SegmentBytes int
	// PrepareSegments is the number of segments that are filled with zeros in advance, which makes syncs faster. Default
	// 1, or 0 if FS is set. A negative value turns it off.
	PrepareSegments int
	// CloseTimeout is the time limit of Close. Default 10 s.
	CloseTimeout time.Duration
	// Logger receives log lines. Default: nothing is logged.
	Logger *slog.Logger
	// FS is the file system, for tests. Default: that of the operating system.
	FS vfs.FS
	// Random is the source of random numbers, for simulations. Default: that of the operating system.
	Random io.Reader
	// Now is the clock, for simulations. Default: time.Now.
	Now func() time.Time
}

const (
	segmentBytesDefault = 64 << 20
	segmentBytesMin     = 64 << 10
	segmentBytesMax     = 1 << 30
	segmentBytesShare   = 32 // the part of SegmentBytes that the first segment has
	prepareSegmentsMax  = 16
	closeTimeoutDefault = 10 * time.Second
)

// withDefaults returns o with every zero replaced.
func (o Options) withDefaults() Options {
	if o.SegmentBytes == 0 {
		o.SegmentBytes = segmentBytesDefault
	}
	if o.PrepareSegments == 0 && o.FS == nil {
		o.PrepareSegments = 1
	}
	o.PrepareSegments = max(o.PrepareSegments, 0)
	if o.CloseTimeout == 0 {
		o.CloseTimeout = closeTimeoutDefault
	}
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

// roomAfter is how long the segment is that follows one of room bytes, or the first one after 0.
func (o Options) roomAfter(room int64) int64 {
	most := int64(o.SegmentBytes)
	if o.PrepareSegments == 0 {
		return most // a file that grows takes what it holds
	}
	return min(most, max(2*room, most/segmentBytesShare, segmentBytesMin))
}

// prepareAt is how far a segment of room bytes is full when the next one has to be in the making. Where segments still get
// longer it is twice as long as this one, and takes as long to write.
func (o Options) prepareAt(room int64) int64 {
	if room < int64(o.SegmentBytes) {
		return room / 4
	}
	return room / 2
}

// Validate returns an error that names all invalid settings.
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
