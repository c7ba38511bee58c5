package main

/*
#include "internal.h"
*/
import "C"

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"runtime/cgo"
	"unsafe"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// feedBinding is the Go side of an oar_feed. Its goroutine reads a batch, puts it into C memory, and waits until the
// application has taken it.
type feedBinding struct {
	object *C.struct_oar_feed_object
	reader feed.Reader
	stop   context.CancelFunc
	taken  chan struct{} // signalled when the application has taken a batch; capacity 1
	ended  chan struct{} // closed when the goroutine no longer uses object
}

// snapshotPieceBytes is the size of the pieces in which a feed delivers a snapshot.
const snapshotPieceBytes = 1 << 20

// These fail to compile unless the kinds of commands and rollbacks have the same numbers in C and Go.
var (
	_ = [1]struct{}{}[C.OAR_ITEM_COMMAND-feed.KindCommand]
	_ = [1]struct{}{}[C.OAR_ITEM_ROLLBACK-feed.KindRollback]
)

func feedOf(h C.uintptr_t) *feedBinding { return cgo.Handle(h).Value().(*feedBinding) }

func feedOptions(o *C.oar_feed_options, log slog.Handler) feed.Options {
	return feed.Options{
		Chain: uint64(o.chain), Snapshot: o.flags&C.OAR_FEED_WITH_SNAPSHOTS != 0, Undone: o.flags&C.OAR_FEED_WITH_UNDONE != 0, Log: log,
	}
}

// refusalFlags holds the OAR_COMMAND_ bits of the commands that the application refuses under the active schema.
type refusalFlags uint32

// set takes the output of a SET_SCHEMA item.
func (f *refusalFlags) set(output []byte) {
	*f = 0
	if len(output) == int(unsafe.Sizeof(*f)) {
		*f = refusalFlags(binary.NativeEndian.Uint32(output))
	}
}

// MarksRefusals implements apply.Refuser.
func (m hostMachine) MarksRefusals() (marks, undone bool) {
	if m.refusals == nil {
		return false, false
	}
	return *m.refusals&C.OAR_COMMAND_REFUSED != 0, *m.refusals&C.OAR_COMMAND_UNDONE != 0
}

// outageLog keeps a feed's warning for the message of its timeouts, because a client has no log. Only the feed's
// goroutine logs, so object is still valid.
func outageLog(object *C.struct_oar_feed_object) slog.Handler {
	return newLineHandler(func(l *logLine) {
		var text *C.char
		if l.level >= slog.LevelWarn {
			text = C.CString(l.text)
		}
		C.oar_feed_outage(object, text)
	}, func(string, slog.Level) bool { return true })
}

//export oargo_client_feed
func oargo_client_feed(h C.uintptr_t, o *C.oar_feed_options, object *C.struct_oar_feed_object, out *C.uintptr_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	b := clientOf(h)
	return startFeed(b.tasks, b.client().OpenFeed(uint64(o.from), feedOptions(o, outageLog(object))), object, out)
}

//export oargo_server_feed
func oargo_server_feed(h C.uintptr_t, o *C.oar_feed_options, object *C.struct_oar_feed_object, out *C.uintptr_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	s := serverOf(h)
	n, err := s.startedNode()
	switch {
	case err != nil:
		return fail(err, C.OAR_ERR_ORDER)
	case raft.GroupID(o.group) == raft.DefaultGroup:
		// Use Node.OpenFeed, because its feed continues after a log repair. Other groups can only use Server.OpenFeed.
		return startFeed(s.tasks, n.OpenFeed(uint64(o.from), feedOptions(o, s.logHandler())), object, out)
	}
	return startFeed(s.tasks, n.Server().OpenFeed(raft.GroupID(o.group), uint64(o.from), feedOptions(o, s.logHandler())), object, out)
}

// startFeed starts a feed's goroutine in the task group of its server or client. The goroutine therefore ends before the
// application's network is released, even if nobody reads the feed.
func startFeed(tasks *taskGroup, reader feed.Reader, object *C.struct_oar_feed_object, out *C.uintptr_t) C.oar_status {
	ctx, stop := context.WithCancel(tasks.ctx)
	f := &feedBinding{object: object, reader: reader, stop: stop, taken: make(chan struct{}, 1), ended: make(chan struct{})}
	if !tasks.start(func(context.Context) { f.run(ctx) }) {
		stop()
		reader.Close()
		return fail(server.ErrClosed, C.OAR_ERR_CLOSED)
	}
	*out = C.uintptr_t(cgo.NewHandle(f))
	return C.OAR_OK
}

func (f *feedBinding) run(ctx context.Context) {
	defer close(f.ended)
	defer f.reader.Close()
	defer context.AfterFunc(ctx, f.reader.Close)() // This also ends the reading of a snapshot.
	defer func() {
		if r := recover(); r != nil {
			f.end(panicError(r))
		}
	}()
	err := f.deliver(ctx)
	if ctx.Err() != nil {
		err = server.ErrClosed
	}
	f.end(err)
}

// deliver passes batches to C until the feed fails.
func (f *feedBinding) deliver(ctx context.Context) error {
	for {
		from, chain := f.reader.Position()
		items, err := f.reader.Next(ctx)
		switch {
		case err != nil:
		case len(items) == 1 && items[0].Kind == feed.KindSnapshot:
			err = f.deliverSnapshot(ctx, items[0], from, chain)
		default:
			from, chain = f.reader.Position()
			err = f.put(ctx, items, from, chain)
		}
		if err != nil {
			return err
		}
	}
}

// deliverSnapshot passes a snapshot to C in pieces. Each piece carries the feed's old position (from, chain). Only the
// item that ends the snapshot carries the new position.
func (f *feedBinding) deliverSnapshot(ctx context.Context, snapshot feed.Item, from, chain uint64) error {
	part := func(kind feed.Kind, data []byte) []feed.Item {
		item := snapshot
		item.Kind, item.Command = kind, data
		return []feed.Item{item}
	}
	err := f.put(ctx, part(C.OAR_ITEM_SNAPSHOT_BEGIN, nil), from, chain)
	state, piece := snapshotReader{r: snapshot.State}, make([]byte, snapshotPieceBytes)
	for n := len(piece); err == nil && n == len(piece); {
		var readErr error
		if n, readErr = state.readFull(piece); readErr != nil {
			return nil //nolint:nilerr // The next call of Next restarts the snapshot, or returns a permanent error.
		}
		if n > 0 {
			err = f.put(ctx, part(C.OAR_ITEM_SNAPSHOT_DATA, piece[:n]), from, chain)
		}
	}
	if err != nil {
		return err
	}
	from, chain = f.reader.Position()
	return f.put(ctx, part(C.OAR_ITEM_SNAPSHOT_END, nil), from, chain)
}

// put copies a batch into one block of C memory, and waits until the application has taken it. The block has
// the data twice: concatenated for bindings, which read it at once, and then with zero bytes for the items' pointers.
func (f *feedBinding) put(ctx context.Context, items []feed.Item, from, chain uint64) error {
	head := uintptr(len(items)) * unsafe.Sizeof(C.oar_feed_item{})
	size := head
	for i := range items {
		size += uintptr(len(items[i].Command))
	}
	second := size
	need := size + (size - head) + uintptr(len(items))
	// Use zeroed memory: when Go writes a pointer field, the garbage collector may read the field's old value.
	block := C.calloc(1, C.size_t(need+1))
	if block == nil {
		return fmt.Errorf("%w for a batch of %d bytes", errNoMemory, size)
	}
	list, data := unsafe.Slice((*C.oar_feed_item)(block), len(items)), unsafe.Slice((*byte)(block), need)
	for i := range items {
		e := &items[i]
		list[i] = C.oar_feed_item{
			index: C.uint64_t(e.Index), term: C.uint64_t(e.Term), time: C.int64_t(e.Time), data_len: C.size_t(len(e.Command)),
			chain: C.uint64_t(e.Chain), kind: C.uint32_t(e.Kind),
		}
		if e.Refused {
			list[i].flags |= C.OAR_COMMAND_REFUSED
		}
		if e.Undone {
			list[i].flags |= C.OAR_COMMAND_UNDONE
		}
		if len(e.Command) > 0 {
			head += uintptr(copy(data[head:], e.Command))
			list[i].data = unsafe.Pointer(&data[second])
			second += putWithZero(data[second:], e.Command)
		}
	}
	C.oar_feed_put(f.object, (*C.oar_feed_item)(block), C.size_t(len(items)), C.size_t(size), C.uint64_t(from), C.uint64_t(chain))
	select {
	case <-f.taken:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// end reports the error that ends the feed.
func (f *feedBinding) end(err error) {
	failed := asReadFailure(newFailure(err, C.OAR_ERR_IO))
	var first uint64
	switch gone := (*feed.GoneError)(nil); {
	case errors.As(err, &gone):
		first = gone.First
	case errors.Is(err, server.ErrHistoryLost):
		failed.status = C.OAR_ERR_FEED_HISTORY
	}
	C.oar_feed_end(f.object, failed.status, C.CString(cAdvice.Replace(failed.text)), C.uint64_t(first))
}

//export oargo_feed_taken
func oargo_feed_taken(h C.uintptr_t) { feedOf(h).taken <- struct{}{} }

//export oargo_feed_close
func oargo_feed_close(h C.uintptr_t) { feedOf(h).stop() }

//export oargo_feed_free
func oargo_feed_free(h C.uintptr_t, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		f := feedOf(h)
		f.stop()
		<-f.ended
		cgo.Handle(h).Delete()
		return C.OAR_OK
	})
}
