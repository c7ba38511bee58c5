package programs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// notebook keeps notes. Its snapshot has the last one, so it panics if there is none.
type notebook struct {
	mu       sync.RWMutex
	notes    []string
	careless bool // Snapshot does not release the lock with defer
}

func (b *notebook) Apply(e oarlock.Entry) []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.notes = append(b.notes, string(e.Command))
	return nil
}

func (b *notebook) Query([]byte) ([]byte, error) { return nil, nil }

func (b *notebook) Snapshot() (oarlock.Snapshot, error) {
	b.mu.RLock()
	unlock := sync.OnceFunc(b.mu.RUnlock)
	if !b.careless {
		defer unlock()
	}
	last := b.notes[len(b.notes)-1]
	unlock()
	return oarlock.Encoded([]byte(last)), nil
}

func (b *notebook) Restore(r io.Reader) error {
	last, err := io.ReadAll(r)
	b.notes = []string{string(last)}
	return err
}

var errReported = errors.New("the status names the panic")

// A server could ask for a snapshot of the empty state, and then stop or hang. If the panic leaves a lock locked, the node
// may hang once, with a problem that names the panic. It must run after a restart.
func TestStateMachineNeedsNoSnapshotOfItsEmptyState(t *testing.T) {
	t.Parallel()
	for _, repair := range []string{"false", "true"} {
		for name, careless := range map[string]bool{"defer": false, "careless": true} {
			t.Run(name+"-repair-"+repair, func(t *testing.T) {
				ctx, machine := begin(t), &notebook{careless: careless}
				o := options(t, 1, machine)
				o.Settings = map[string]string{"log.repair": repair}
				n := running(t)(oarlock.Create(o))
				untilReported, cancel := context.WithCancelCause(ctx)
				defer cancel(nil)
				go func() {
					for untilReported.Err() == nil {
						if strings.Contains(fmt.Sprint(n.Status().Problems), "index out of range") {
							cancel(errReported)
						}
						time.Sleep(50 * time.Millisecond)
					}
				}()
				_, err := n.Propose(untilReported, []byte("a"))
				if err != nil && careless {
					require.ErrorIs(t, context.Cause(untilReported), errReported)
					machine.mu.RUnlock() // as the end of the process would
					require.NoError(t, n.Close())
					o.Machine = &notebook{careless: true}
					_, err = running(t)(oarlock.Start(o)).Propose(ctx, []byte("b"))
				}
				require.NoError(t, err)
			})
		}
	}
}
