// Package programs holds small programs that pass on a release and must pass on every later version; see README.md.
// This file must compile against 0.2.0.
package programs

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// begin lets the program run beside the others, and returns a context that ends it if it hangs.
func begin(t *testing.T) context.Context {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

var (
	firstPort  = 10000 + rand.IntN(20000)
	portsTried atomic.Int32
)

// freeAddress returns a loopback address that no other program in this process gets. Its port is below those of
// outgoing connections.
func freeAddress(t *testing.T) string {
	for {
		tried := int(portsTried.Add(1))
		require.Less(t, tried, 2000, "no free port")
		if l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", firstPort+tried)); err == nil {
			require.NoError(t, l.Close())
			return l.Addr().String()
		}
	}
}

// options describes a new server of the program's cluster, with its own directory and address.
func options(t *testing.T, id oarlock.ServerID, machine oarlock.StateMachine) oarlock.Options {
	return oarlock.Options{
		Cluster: t.Name(), ID: id, Dir: t.TempDir(), Address: freeAddress(t), Machine: machine, Logger: slog.New(slog.DiscardHandler),
	}
}

// running takes the results of Create, Start, Join or Restore, and closes the node when the program ends:
//
//	node := running(t)(oarlock.Create(o))
func running(t *testing.T) func(*oarlock.Node, error) *oarlock.Node {
	return func(n *oarlock.Node, err error) *oarlock.Node {
		t.Helper()
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, n.Close()) })
		return n
	}
}

// cluster creates the servers 1 to size, and returns their nodes and options in that order.
func cluster(t *testing.T, size int, machine func() oarlock.StateMachine) (nodes []*oarlock.Node, all []oarlock.Options) {
	var members []oarlock.Member
	for i := range size {
		o := options(t, oarlock.ServerID(i+1), machine())
		all, members = append(all, o), append(members, oarlock.Member{ID: o.ID, Address: o.Address})
	}
	for _, o := range all {
		nodes = append(nodes, running(t)(oarlock.Create(o, members...)))
	}
	return nodes, all
}

// words counts how often each word was proposed.
var words = oarlock.NewModel(map[string]int{}, func(counts map[string]int, _ oarlock.Entry, word string) (int, error) {
	counts[word]++
	return counts[word], nil
})

// count proposes a word, and returns how often the cluster has seen it.
func count(ctx context.Context, t *testing.T, n *oarlock.Node, word string) int {
	t.Helper()
	seen, err := words.Propose(ctx, n, word)
	require.NoError(t, err)
	return seen
}
