// Package logqueue writes log output on a separate goroutine, so that a blocked pipe, a full disk or a hung handler
// never blocks the caller. A line is dropped if the queue is full or the handler fails. The number of dropped lines is
// logged once output works again.
package logqueue

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
)

const (
	// linesMax and bytesMax limit the size of the queue.
	linesMax = 8192
	bytesMax = 4 << 20

	// noticeInterval is the minimum time between two notices about lost lines, while the output is slow but not
	// blocked.
	noticeInterval = time.Second
	// retryMin and retryMax bound the delay after which a failed handler is tried again, even if there is no new line.
	retryMin = time.Second
	retryMax = 30 * time.Second
)

var (
	errFull          = errors.New("the log output is not read fast enough")
	errHandlerExited = errors.New("the log handler terminated its goroutine")
)

// Handler passes records on to another handler without waiting for it. Handlers that were derived from one another
// share a Queue.
type Handler struct {
	queue *Queue
	next  slog.Handler
}

// Queue holds the lines that are waiting to be written. It runs a goroutine only while there is something to write.
type Queue struct {
	noticeHandler slog.Handler // receives the notices about lost lines

	mu             sync.Mutex
	lines          []queuedLine
	queuedBytes    int // the size of the queued lines, including the one being written
	writingBytes   int // the size of the line being written
	writeStartedAt time.Time
	running        bool
	idle           chan struct{} // non-nil while Flush waits; closed when the goroutine exits
	closed         bool

	lostLines    uint64     // the total number of lost lines
	unreported   lossReport // the lost lines that no notice has reported yet
	lastNoticeAt time.Time
	retryTimer   *time.Timer   // non-nil from a failed write until the next successful one
	retryDelay   time.Duration // that of retryTimer
	retryDelays  clock.Backoff
	retryDue     bool // true once the retry timer has fired
}

type queuedLine struct {
	handler slog.Handler
	ctx     context.Context
	record  slog.Record
	bytes   int
}

// lossReport is the content of a notice about lost lines.
type lossReport struct {
	lines        uint64
	since, until time.Time
	cause        error // the reason for the most recent loss
}

// Wrap returns a non-blocking logger that forwards to logger through a queue. attrs are added to warnings about lost lines. The
// caller must close the queue. The queue is nil if logger is nil, discards everything, or already uses a queue.
func Wrap(logger *slog.Logger, attrs ...slog.Attr) (*slog.Logger, *Queue) {
	if logger == nil || logger.Handler() == slog.DiscardHandler {
		return logger, nil
	}
	if _, ok := logger.Handler().(*Handler); ok {
		return logger, nil
	}
	next := logger.Handler()
	q := &Queue{noticeHandler: next}
	if len(attrs) > 0 {
		q.noticeHandler = next.WithAttrs(attrs)
	}
	return slog.New(&Handler{queue: q, next: next}), q
}

// Wrap returns a non-blocking logger that forwards to logger through q, so that its lines stay in order with those of q's
// other loggers.
func (q *Queue) Wrap(logger *slog.Logger) *slog.Logger {
	if q == nil || logger == nil || logger.Handler() == slog.DiscardHandler || Of(logger) != nil {
		return logger
	}
	return slog.New(&Handler{queue: q, next: logger.Handler()})
}

// Of returns the queue that a logger uses, or nil.
func Of(logger *slog.Logger) *Queue {
	if logger != nil {
		if h, ok := logger.Handler().(*Handler); ok {
			return h.queue
		}
	}
	return nil
}

// Enabled implements slog.Handler.
func (h *Handler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.next.Enabled(ctx, level)
}

// Handle implements slog.Handler. It never blocks or returns an error. Dropped lines are counted.
func (h *Handler) Handle(ctx context.Context, record slog.Record) error {
	h.queue.enqueue(queuedLine{handler: h.next, ctx: context.WithoutCancel(ctx), record: record.Clone(), bytes: recordSize(record)})
	return nil
}

// WithAttrs implements slog.Handler.
func (h *Handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &Handler{queue: h.queue, next: h.next.WithAttrs(attrs)}
}

// WithGroup implements slog.Handler.
func (h *Handler) WithGroup(name string) slog.Handler {
	return &Handler{queue: h.queue, next: h.next.WithGroup(name)}
}

func (q *Queue) enqueue(l queuedLine) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.closed:
	case len(q.lines) >= linesMax, q.queuedBytes > 0 && q.queuedBytes+l.bytes > bytesMax:
		q.recordLoss(l.record.Time, errFull)
	default:
		q.lines = append(q.lines, l)
		q.queuedBytes += l.bytes
		q.startWriter()
	}
}

// startWriter starts the writing goroutine unless it is already running. The caller must hold mu.
func (q *Queue) startWriter() {
	if !q.running {
		q.running = true
		go q.writeQueued()
	}
}

// recordLoss counts one lost line. The caller must hold mu.
func (q *Queue) recordLoss(at time.Time, why error) {
	q.lostLines++
	if q.unreported.lines == 0 {
		q.unreported.since = at
	}
	q.unreported.lines++
	q.unreported.until, q.unreported.cause = at, why
}

// writeQueued writes lines until the queue is empty.
func (q *Queue) writeQueued() {
	returned := false
	defer func() {
		if !returned { // A handler terminated this goroutine with runtime.Goexit.
			q.finishWrite(queuedLine{bytes: q.writingBytes, record: slog.Record{Time: time.Now()}}, lossReport{}, errHandlerExited)
			go q.writeQueued()
		}
	}()
	for {
		l, reported, ok := q.takeNext()
		if !ok {
			break
		}
		q.finishWrite(l, reported, callHandler(l))
	}
	returned = true
}

// takeNext returns the next line to write. If the line is a notice about lost lines, reported describes that loss.
func (q *Queue) takeNext() (l queuedLine, reported lossReport, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	failing := q.retryTimer != nil && !q.retryDue
	if q.unreported.lines > 0 && !failing && (len(q.lines) == 0 || q.retryDue || time.Since(q.lastNoticeAt) >= noticeInterval) {
		q.retryDue, q.writeStartedAt = false, time.Now()
		return q.buildNotice(), q.unreported, true
	}
	if len(q.lines) == 0 {
		q.running = false
		q.notifyIdle()
		return l, reported, false
	}
	l = q.lines[0]
	q.lines[0] = queuedLine{}
	if q.lines = q.lines[1:]; len(q.lines) == 0 {
		q.lines = nil
	}
	q.writingBytes, q.writeStartedAt = l.bytes, time.Now()
	return l, reported, true
}

// notifyIdle wakes up the callers of Flush. The caller must hold mu.
func (q *Queue) notifyIdle() {
	if q.idle != nil {
		close(q.idle)
		q.idle = nil
	}
}

func (q *Queue) buildNotice() queuedLine {
	r := slog.NewRecord(time.Now(), slog.LevelWarn, "log lines were lost", 0)
	o := &q.unreported
	r.AddAttrs(slog.Uint64("lines", o.lines), slog.Time("since", o.since), slog.Time("until", o.until), slog.Any("error", o.cause))
	return queuedLine{handler: q.noticeHandler, ctx: context.Background(), record: r}
}

// callHandler passes a line to its handler. A panic in the handler loses the line but does not crash the process.
func callHandler(l queuedLine) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("the log handler panicked: %v", r)
		}
	}()
	return l.handler.Handle(l.ctx, l.record)
}

// finishWrite records the result of writing a line that takeNext returned.
func (q *Queue) finishWrite(l queuedLine, reported lossReport, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.queuedBytes -= l.bytes
	q.writingBytes, q.writeStartedAt = 0, time.Time{}
	switch {
	case err != nil:
		if reported.lines == 0 {
			q.recordLoss(l.record.Time, err)
		} else {
			q.unreported.cause = err
		}
		q.scheduleRetry()
		return
	case reported.lines > 0:
		q.lastNoticeAt = time.Now()
		if q.unreported.lines -= reported.lines; q.unreported.lines > 0 {
			q.unreported.since = reported.until
		}
	}
	if q.retryTimer != nil { // The handler works again.
		q.retryTimer.Stop()
		q.retryTimer = nil
	}
}

// scheduleRetry arranges for the handler to be tried again after a delay, even if no new line arrives. The caller must
// hold mu.
func (q *Queue) scheduleRetry() {
	if q.closed {
		return
	}
	if q.retryTimer == nil {
		q.retryDelays = clock.NewBackoff(retryMin, retryMax)
		q.retryDelay = q.retryDelays.Next()
	} else if !q.retryTimer.Stop() { // The timer has fired, and that attempt has failed.
		q.retryDelay = q.retryDelays.Next()
	}
	q.retryTimer = time.AfterFunc(q.retryDelay, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if !q.closed && q.unreported.lines > 0 {
			q.retryDue = true
			q.startWriter()
		}
	})
}

// Flush waits until all queued lines are written. It returns false if timeout expires first.
func (q *Queue) Flush(timeout time.Duration) bool {
	if q == nil {
		return true
	}
	q.mu.Lock()
	if !q.running {
		q.mu.Unlock()
		return true
	}
	if q.idle == nil {
		q.idle = make(chan struct{})
	}
	idle := q.idle
	q.mu.Unlock()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-idle:
		return true
	case <-timer.C:
		return false
	}
}

// Close flushes the queue, then drops all remaining and future lines. No handler call begins after Close returns.
func (q *Queue) Close(timeout time.Duration) {
	if q == nil {
		return
	}
	q.Flush(timeout)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.lostLines += uint64(len(q.lines))
	q.lines, q.unreported = nil, lossReport{}
	if q.retryTimer != nil {
		q.retryTimer.Stop()
	}
}

// blockedThreshold is how long a write must take before Problem reports the output as blocked.
const blockedThreshold = 10 * time.Second

// Lost returns how many lines were lost so far.
func (q *Queue) Lost() uint64 {
	if q == nil {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lostLines
}

// Problem returns the reason why log output is currently failing or blocked, or nil.
func (q *Queue) Problem() error {
	if q == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.unreported.lines > 0:
		return fmt.Errorf("log lines are lost (%d since %s): %w: check the process that reads this server's log "+
			"output, or the disk that stores it",
			q.unreported.lines, q.unreported.since.Format(time.RFC3339), q.unreported.cause)
	case !q.writeStartedAt.IsZero() && time.Since(q.writeStartedAt) >= blockedThreshold:
		return fmt.Errorf("log output has been blocked since %s (%d lines are queued): check the process that reads "+
			"this server's log output",
			q.writeStartedAt.Format(time.RFC3339), len(q.lines)+1)
	}
	return nil
}

// recordSize estimates the memory that a record occupies.
func recordSize(r slog.Record) int {
	n := 128 + len(r.Message)
	r.Attrs(func(a slog.Attr) bool {
		n += attrSize(a)
		return true
	})
	return n
}

func attrSize(a slog.Attr) int {
	n := 48 + len(a.Key)
	switch a.Value.Kind() {
	case slog.KindString:
		n += len(a.Value.String())
	case slog.KindGroup:
		for _, inner := range a.Value.Group() {
			n += attrSize(inner)
		}
	case slog.KindAny:
		if err, ok := a.Value.Any().(error); ok {
			n += errorSize(err)
		}
	}
	return n
}

func errorSize(err error) (n int) {
	// The Error method may panic, for example on a nil pointer. The handler reports that later.
	defer func() { _ = recover() }()
	return len(err.Error())
}
