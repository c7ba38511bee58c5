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
	// linesMax and bytesMax bound what waits for the handler.
	linesMax = 8192
	bytesMax = 4 << 20

	// noticePause is the least time between two notices of lost lines while the log is slow but not stuck.
	noticePause = time.Second
	// retryMin and retryMax bound the pause after which a handler that failed is tried again although there is nothing
	// new to log.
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
	notices slog.Handler // receives the counts of lost lines

	mu      sync.Mutex
	lines   []line
	bytes   int // of lines, and of the one that is being written
	writing int // bytes of the latter
	began   time.Time
	running bool
	idle    chan struct{} // not nil: somebody waits, it is closed when running ends
	closed  bool

	lost    uint64 // in all
	owed    loss   // not logged yet
	noticed time.Time
	retry   *time.Timer // set after a failure
	pause   time.Duration
	due     bool // the retry's time has come
}

type line struct {
	to     slog.Handler
	ctx    context.Context
	record slog.Record
	bytes  int
}

// loss is what a notice says of lines that were lost.
type loss struct {
	lines        uint64
	since, until time.Time
	why          error // of the latest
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

// start is called with mu held.
func (q *Queue) start() {
	if !q.running {
		q.running = true
		go q.run()
	}
}

// lose counts a line. It is called with mu held.
func (q *Queue) lose(at time.Time, why error) {
	q.lost++
	if q.owed.lines == 0 {
		q.owed.since = at
	}
	q.owed.lines++
	q.owed.until, q.owed.why = at, why
}

// run writes until nothing is left.
func (q *Queue) run() {
	returned := false
	defer func() {
		if !returned { // a handler has ended the goroutine (runtime.Goexit)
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

// next returns what is to be written now. If it is a notice, told is what it says.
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

// rest tells who waits that nothing is being written. It is called with mu held.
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

// write calls the handler. One that panics loses the line, not the process.
func write(l line) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("the log handler panicked: %v", r)
		}
	}()
	return l.to.Handle(l.ctx, l.record)
}

// wrote ends what next began.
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
	if q.retry != nil { // it works again
		q.retry.Stop()
		q.retry, q.pause = nil, 0
	}
}

// later has the handler tried again after a while, also if nothing new comes. It is called with mu held.
func (q *Queue) later() {
	if q.closed {
		return
	}
	if q.retry != nil {
		if !q.retry.Stop() { // it has run: this was its attempt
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

// stuckMin is how long a line has to take until Trouble calls the log stuck.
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

// size estimates how much memory a record holds.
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
	defer func() { _ = recover() }() // a nil pointer, for one; the handler will say so
	return len(err.Error())
}
