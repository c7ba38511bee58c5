package oarlock_test

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/raft"
)

type echoMachine struct{}

func (echoMachine) Apply(oarlock.Entry) []byte          { return []byte("ok") }
func (echoMachine) Query(query []byte) ([]byte, error)  { return query, nil }
func (echoMachine) Snapshot() (oarlock.Snapshot, error) { return oarlock.Encoded(nil), nil }
func (echoMachine) Restore(snapshot io.Reader) error {
	_, err := io.Copy(io.Discard, snapshot)
	return err
}

// BenchmarkPropose compares Node.Propose, which works on any server and deduplicates retries, with a single attempt
// through Server.Propose. The log is in memory, so that disk latency does not hide the difference.
func BenchmarkPropose(b *testing.B) {
	ctx, command := context.Background(), make([]byte, 128)
	for _, way := range []struct {
		name    string
		propose func(*oarlock.Node) error
	}{
		{"node", func(n *oarlock.Node) error { _, err := n.Propose(ctx, command); return err }},
		{"server", func(n *oarlock.Node) error { _, err := n.Server().Propose(ctx, raft.DefaultGroup, command); return err }},
	} {
		b.Run(way.name, func(b *testing.B) {
			o := testOptions(b, b.TempDir(), 1, freeAddress(b), echoMachine{})
			o.Settings = map[string]string{"log.kind": "memory"}
			n, err := oarlock.Create(o)
			require.NoError(b, err)
			defer func() { require.NoError(b, n.Close()) }()
			_, err = n.Propose(ctx, command)
			require.NoError(b, err)
			b.SetParallelism(128)
			b.ResetTimer()
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					if err := way.propose(n); err != nil {
						b.Error(err)
					}
				}
			})
		})
	}
}

func (echoMachine) AllowsEmptySnapshots() bool { return true }
