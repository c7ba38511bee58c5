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
)

const (
	// linesMax and bytesMax limit the size of the queue.
	linesMax = 8192
	bytesMax = 4 << 20

	// noticeInterval is the minimum time between two notices about lost lines, while the output is slow but not
	// blocked.
	noticePause = time.Second
	// retryMin and retryMax bound the delay after which a failed handler is tried again, even if there is no new line.
	retryMin = time.Second
	retryMax = 30 * time.Second
)

var (
	errFull = errors.New("the log output is not read fast enough")
	errExit = errors.New("the log handler terminated its goroutine")
)

// Handler passes records on to another handler without waiting for it. Handlers that were derived from one another
// share a Queue.
type Handler struct {
	queue *Queue
	next  slog.Handler
}

// Queue holds the lines that are waiting to be written. It runs a goroutine only while there are any.
type Queue struct {
	notices slog.Handler // receives the notices about lost lines

	mu      sync.Mutex
	lines   []line
	bytes   int // the size of the queued lines, including the one being written
	writing int // the size of the line being written
	began   time.Time
	running bool
	idle    chan struct{} // non-nil while Flush waits; closed when the goroutine exits
	closed  bool

	lost    uint64 // the total number of lost lines
	owed    loss   // the lost lines that no notice has reported yet
	noticed time.Time
	retry   *time.Timer // non-nil from a failed write until the next successful one
	pause   time.Duration
	due     bool // true once the retry timer has fired
}

type line struct {
	to     slog.Handler
	ctx    context.Context
	record slog.Record
	bytes  int
}

// lossReport is the content of a notice about lost lines.
type loss struct {
	lines        uint64
	since, until time.Time
	why          error // the reason for the most recent loss
}

// Wrap returns a non-blocking logger that forwards to logger through a queue. attrs are added to warnings about lost
// lines. The caller must close the queue. The queue is nil if logger is nil, discards everything, or already uses one.
func Wrap(logger *slog.Logger, attrs ...slog.Attr) (*slog.Logger, *Queue) {
	if logger == nil || logger.Handler() == slog.DiscardHandler {
		return logger, nil
	}
	if _, ok := logger.Handler().(*Handler); ok {
		return logger, nil
	}
	next := logger.Handler()
	q := &Queue{notices: next}
	if len(attrs) > 0 {
		q.notices = next.WithAttrs(attrs)
	}
	return slog.New(&Handler{queue: q, next: next}), q
}

// Wrap returns another logger that uses the same queue, so that the lines of both stay in order.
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
	h.queue.put(line{to: h.next, ctx: context.WithoutCancel(ctx), record: record.Clone(), bytes: size(record)})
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

func (q *Queue) put(l line) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.closed:
	case len(q.lines) >= linesMax, q.bytes > 0 && q.bytes+l.bytes > bytesMax:
		q.lose(l.record.Time, errFull)
	default:
		q.lines = append(q.lines, l)
		q.bytes += l.bytes
		q.start()
	}
}

// startWriter starts the writing goroutine unless it is already running. The caller must hold mu.
func (q *Queue) start() {
	if !q.running {
		q.running = true
		go q.run()
	}
}

// recordLoss counts one lost line. The caller must hold mu.
func (q *Queue) lose(at time.Time, why error) {
	q.lost++
	if q.owed.lines == 0 {
		q.owed.since = at
	}
	q.owed.lines++
	q.owed.until, q.owed.why = at, why
}

// writeQueued writes lines until the queue is empty.
func (q *Queue) run() {
	returned := false
	defer func() {
		if !returned { // A handler terminated this goroutine with runtime.Goexit.
			q.wrote(line{bytes: q.writing, record: slog.Record{Time: time.Now()}}, loss{}, errExit)
			go q.run()
		}
	}()
	for {
		l, told, ok := q.next()
		if !ok {
			break
		}
		q.wrote(l, told, write(l))
	}
	returned = true
}

// takeNext returns the next line to write. If the line is a notice about lost lines, reported describes that loss.
func (q *Queue) next() (l line, told loss, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	failing := q.retry != nil && !q.due
	if q.owed.lines > 0 && !failing && (len(q.lines) == 0 || q.due || time.Since(q.noticed) >= noticePause) {
		q.due, q.began = false, time.Now()
		return q.notice(), q.owed, true
	}
	if len(q.lines) == 0 {
		q.running = false
		q.rest()
		return l, told, false
	}
	l = q.lines[0]
	q.lines[0] = line{}
	if q.lines = q.lines[1:]; len(q.lines) == 0 {
		q.lines = nil
	}
	q.writing, q.began = l.bytes, time.Now()
	return l, told, true
}

// notifyIdle wakes up the callers of Flush. The caller must hold mu.
func (q *Queue) rest() {
	if q.idle != nil {
		close(q.idle)
		q.idle = nil
	}
}

func (q *Queue) notice() line {
	r := slog.NewRecord(time.Now(), slog.LevelWarn, "log lines were lost", 0)
	o := &q.owed
	r.AddAttrs(slog.Uint64("lines", o.lines), slog.Time("since", o.since), slog.Time("until", o.until), slog.Any("error", o.why))
	return line{to: q.notices, ctx: context.Background(), record: r}
}

// callHandler passes a line to its handler. A panic in the handler loses the line but does not crash the process.
func write(l line) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("the log handler panicked: %v", r)
		}
	}()
	return l.to.Handle(l.ctx, l.record)
}

// finishWrite records the result of writing a line that takeNext returned.
func (q *Queue) wrote(l line, told loss, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.bytes -= l.bytes
	q.writing, q.began = 0, time.Time{}
	switch {
	case err != nil:
		if told.lines == 0 {
			q.lose(l.record.Time, err)
		} else {
			q.owed.why = err
		}
		q.later()
		return
	case told.lines > 0:
		q.noticed = time.Now()
		if q.owed.lines -= told.lines; q.owed.lines > 0 {
			q.owed.since = told.until
		}
	}
	if q.retry != nil { // The handler works again.
		q.retry.Stop()
		q.retry, q.pause = nil, 0
	}
}

// scheduleRetry arranges for the handler to be tried again after a delay, even if no new line arrives. The caller must
// hold mu.
func (q *Queue) later() {
	if q.closed {
		return
	}
	if q.retry != nil {
		if !q.retry.Stop() { // The timer has fired and that attempt failed, so double the delay.
			q.pause = min(2*q.pause, retryMax)
		}
	}
	q.pause = max(q.pause, retryMin)
	q.retry = time.AfterFunc(q.pause, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if !q.closed && q.owed.lines > 0 {
			q.due = true
			q.start()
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
	q.lost += uint64(len(q.lines))
	q.lines, q.owed = nil, loss{}
	if q.retry != nil {
		q.retry.Stop()
	}
}

// blockedThreshold is how long a write must take before Problem reports the output as blocked.
const stuckMin = 10 * time.Second

// Lost returns how many lines were lost so far.
func (q *Queue) Lost() uint64 {
	if q == nil {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lost
}

// Trouble returns the reason why log output is currently failing or blocked, or nil.
func (q *Queue) Trouble() error {
	if q == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.owed.lines > 0:
		return fmt.Errorf("log lines are lost (%d since %s): %w: check the process that reads this server's log "+
			"output, or the disk that stores it",
			q.owed.lines, q.owed.since.Format(time.RFC3339), q.owed.why)
	case !q.began.IsZero() && time.Since(q.began) >= stuckMin:
		return fmt.Errorf("log output has been blocked since %s (%d lines are queued): check the process that reads "+
			"this server's log output",
			q.began.Format(time.RFC3339), len(q.lines)+1)
	}
	return nil
}

// recordSize estimates the memory that a record occupies.
func size(r slog.Record) int {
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
