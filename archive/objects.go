package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/system/clock"
)

const (
	// windowBytes is the compression window, which determines the memory use of writers and readers.
	windowBytes = 1 << 20
	// windowBytesMax limits the decoder's window, so that a damaged frame header cannot cause a large allocation.
	windowBytesMax = 16 << 20
	// readRetries is how often a read is repeated without progress. The pause doubles each time.
	readRetries = 3
	readPause   = 500 * time.Millisecond
)

// newEncoder returns a compressor that starts no goroutines. Its level is the fastest, because it may run in a server.
func newEncoder() (*zstd.Encoder, error) {
	return zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithWindowSize(windowBytes), zstd.WithLowerEncoderMem(true),
		zstd.WithAllLitEntropyCompression(true)) // otherwise this level stores text without repetitions unchanged
}

// objectError reports that one object could not be read. It matches backup.ErrDamaged if the store has returned wrong
// bytes, and fs.ErrNotExist if the object is gone.
type objectError struct {
	store Store
	name  string
	err   error
}

func (e *objectError) Error() string { return fmt.Sprintf("%s in %s: %v", e.name, e.store, e.err) }

func (e *objectError) Unwrap() error { return e.err }

// objectReader reads and verifies objects, one at a time.
type objectReader struct {
	store   Store
	decoder *zstd.Decoder // starts no goroutines, so it needs no Close
	// copyTo, if set, receives the stored bytes of the objects that are read.
	copyTo io.Writer
	// pause is the time before the first retry. Zero means readPause.
	pause time.Duration
	// failing is set while no byte has arrived since retries last failed. Retries then do not pause, because a store may
	// refuse thousands of objects.
	failing bool
}

// storedStream reads an object, and resumes after a failure. It records the store's final error, so that it is not mistaken
// for damaged data.
type storedStream struct {
	ctx    context.Context
	reader *objectReader
	name   string
	file   io.ReadCloser // nil before the first read, and after a failure
	offset int64
	err    error
}

func (s *storedStream) Read(p []byte) (int, error) {
	r := s.reader
	for retries := 0; s.err == nil; retries++ {
		n, err := s.readOnce(p)
		s.offset, r.failing = s.offset+int64(n), r.failing && n == 0
		if err == nil || err == io.EOF { //nolint:errorlint // Only io.EOF itself is the regular end.
			return n, err
		}
		s.close()
		switch {
		case n > 0:
			return n, nil
		case isMissing(err) || s.ctx.Err() != nil:
			s.err = err
		case retries == readRetries:
			s.err, r.failing = err, true
		case !r.failing:
			clock.Sleep(s.ctx, cmp.Or(r.pause, readPause)<<retries)
		}
	}
	return 0, s.err
}

func (s *storedStream) readOnce(p []byte) (int, error) {
	if err := context.Cause(s.ctx); err != nil {
		return 0, err
	}
	if s.file == nil {
		if err := s.open(); err == io.EOF { //nolint:errorlint // The caller would take only io.EOF itself for the end.
			return 0, io.ErrUnexpectedEOF
		} else if err != nil {
			return 0, err
		}
	}
	return s.file.Read(p)
}

func (s *storedStream) open() error {
	file, err := s.reader.store.Get(s.ctx, s.name)
	if err != nil {
		return err
	}
	s.file = file
	if seeker, ok := file.(io.Seeker); ok && s.offset > 0 {
		_, err = seeker.Seek(s.offset, io.SeekStart)
	} else {
		_, err = io.CopyN(io.Discard, file, s.offset)
	}
	return err
}

// substituteBytesMax is more than the size of any page that a proxy sends in place of an object.
const substituteBytesMax = 1 << 20

// endsElsewhereThan reports whether the download is short, and lacks the listed size. Its contents then say nothing about the
// object. A size of 0 is unknown.
func (s *storedStream) endsElsewhereThan(listedBytes int64) bool {
	if listedBytes == 0 {
		return false
	}
	_, err := io.CopyN(io.Discard, s, substituteBytesMax-s.offset)
	return errors.Is(err, io.EOF) && s.offset != listedBytes
}

func (s *storedStream) close() {
	if s.file != nil {
		_ = s.file.Close() // The object was only read.
		s.file = nil
	}
}

// passedError wraps a callback's own error, so that objectReader.read returns it without blaming the object.
type passedError struct{ error }

func pass(err error) error {
	if err == nil {
		return nil
	}
	return passedError{err}
}

// read calls use with the decompressed contents of an object. Unless use returns a passedError, a failure is an
// *objectError.
func (r *objectReader) read(ctx context.Context, o object, use func(io.Reader) error) (err error) {
	if r.decoder == nil {
		r.decoder, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(windowBytesMax))
		if err != nil {
			return err
		}
	}
	stored := &storedStream{ctx: ctx, reader: r, name: o.name()}
	defer stored.close()
	var from io.Reader = stored
	if r.copyTo != nil {
		from = io.TeeReader(stored, r.copyTo)
	}
	if err = r.decoder.Reset(from); err == nil {
		err = use(r.decoder)
	}
	var passed passedError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &passed):
		return passed.error
	case stored.err != nil:
		err = stored.err
	case stored.endsElsewhereThan(o.bytes):
		err = fmt.Errorf("the store has sent %d bytes, but lists %d; try again, and check any proxy before it", stored.offset, o.bytes)
	case !errors.Is(err, backup.ErrDamaged) && !errors.Is(err, backup.ErrVersion):
		err = fmt.Errorf("%w: %s", backup.ErrDamaged, err.Error())
	}
	return &objectError{r.store, o.name(), err}
}

var errNotAsNamed = errors.New("its contents do not match its name")

// readSegment verifies a segment, and passes each of its pieces to the callback. It stops if the callback fails.
func (r *objectReader) readSegment(ctx context.Context, o object, use func(*piece) error) error {
	return r.read(ctx, o, func(from io.Reader) error {
		var previous *piece
		for count := uint64(0); ; count++ {
			p, err := readPiece(from)
			switch {
			case err == io.EOF: //nolint:errorlint // Only io.EOF itself is the regular end.
				if previous == nil || count != o.count || previous.end.Index != o.last {
					return errNotAsNamed
				}
				return nil
			case err != nil:
				return err
			case p.owner != o.owner || previous == nil && p.start.Index != o.after || previous != nil && p.start != previous.end:
				return errNotAsNamed
			}
			p.writer, p.number = o.writer, o.number+count
			if err := use(p); err != nil {
				return pass(err)
			}
			previous = p
		}
	})
}

func (r *objectReader) verifySegment(ctx context.Context, o object) error {
	return r.readSegment(ctx, o, func(*piece) error { return nil })
}

// openFull opens a full backup and gives its reader to the callback. The callback must wrap its own errors with pass().
func (r *objectReader) openFull(ctx context.Context, o object, use func(*backup.Reader) error) error {
	return r.read(ctx, o, func(from io.Reader) error {
		full, err := backup.NewReader(from)
		if err != nil {
			return err
		}
		if info := full.Info(); (owner{info.Cluster, info.Snapshot.Group}) != o.owner || info.Snapshot.Index != o.last {
			return errNotAsNamed
		}
		return use(full)
	})
}

// describeFull reads only the description of a full backup.
func (r *objectReader) describeFull(ctx context.Context, o object) (info backup.Info, err error) {
	err = r.openFull(ctx, o, func(full *backup.Reader) error {
		info = full.Info()
		return nil
	})
	return info, err
}

// verifyFull reads a full backup to its end.
func (r *objectReader) verifyFull(ctx context.Context, o object) (info backup.Info, err error) {
	err = r.openFull(ctx, o, func(full *backup.Reader) error {
		info = full.Info()
		return readToEnd(full)
	})
	return info, err
}

func readToEnd(full *backup.Reader) error {
	for {
		if _, err := full.Next(); err == io.EOF { //nolint:errorlint // Only io.EOF itself is the regular end.
			return nil
		} else if err != nil {
			return err
		}
	}
}

func isMissing(err error) bool { return errors.Is(err, fs.ErrNotExist) }

func isDamaged(err error) bool { return errors.Is(err, backup.ErrDamaged) }

// isUnavailable reports whether the store has failed to deliver an object. Unlike a missing or damaged one, it is not lost.
func isUnavailable(err error) bool {
	var failure *objectError
	return errors.As(err, &failure) && !isMissing(err) && !isDamaged(err) && !isFinal(err) && !errors.Is(err, context.Canceled)
}
