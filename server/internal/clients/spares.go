package clients

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// spareFilesMargin is how far from the reserved file descriptors a server begins to close spares, and how many it closes.
// A connection that has got a reserved descriptor must be refused, so that would be too late.
const spareFilesMargin = 64

var errSpareClosed = fmt.Errorf("%w: this server is full, and closes spare connections", wire.ErrBusy)

// markSpare handles wire.SpareMark. It ignores the mark of a connection that is in use.
func (k *connection) markSpare() {
	k.mu.Lock()
	inUse := k.outstanding > 0 || len(k.waits) > 0
	k.mu.Unlock()
	if inUse || k.spare != nil {
		return
	}
	k.service.mu.Lock()
	defer k.service.mu.Unlock()
	k.spare = k.service.spares.PushBack(k)
}

// unmarkSpare must precede each request. If closeSpares came first, waitForCapacity then keeps the request from running.
func (k *connection) unmarkSpare() {
	if k.spare == nil {
		return
	}
	k.service.mu.Lock()
	defer k.service.mu.Unlock()
	k.service.spares.Remove(k.spare)
	k.spare = nil
}

// closeSpares closes up to count marked connections, which stop counting at once. The caller holds c.mu.
func (c *Service) closeSpares(count int) {
	for range min(count, c.spares.Len()) {
		k := c.spares.Remove(c.spares.Front()).(*connection)
		delete(c.conns, k)
		k.queueMessage(func(out []byte) []byte { return wire.AppendClientNotice(out, errSpareClosed) })
		k.beginShutdown()
		time.AfterFunc(closeGracePeriod, k.abort) // The client may not be reading.
	}
}
