package programs

import (
	"context"
	"io"
	"sync"
	"testing"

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

// A server could ask for a snapshot of the empty state, and then stop or hang. If the panic leaves a lock locked, the node
// may stop once, with an error that names the panic. It must run after a restart, as under a supervisor.
func TestStateMachineNeedsNoSnapshotOfItsEmptyState(t *testing.T) {
	t.Parallel()
	for _, repair := range []string{"false", "true"} {
		for name, careless := range map[string]bool{"defer": false, "careless": true} {
			t.Run(name+"-repair-"+repair, func(t *testing.T) {
				ctx, machine := begin(t), &notebook{careless: careless}
				o := options(t, 1, machine)
				o.Settings = map[string]string{"log.repair": repair}
				n := running(t)(oarlock.Create(o))
				whileRunning, cancel := context.WithCancel(ctx)
				defer cancel()
				go func() { <-n.Done(); cancel() }()
				_, err := n.Propose(whileRunning, []byte("a"))
				if err != nil && careless {
					require.ErrorContains(t, n.Err(), "index out of range")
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
