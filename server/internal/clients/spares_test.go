package clients

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

func TestFullServerClosesItsOldestSpareAndNoOtherConnection(t *testing.T) {
	const limit = 4
	random, ping := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), wire.ClientRequest{ID: 1, Method: wire.MethodPing}
	withService(t, Options{ConnectionsMax: limit}, func(t *testing.T, _ *fakeBackend, c *Service) {
		var open, spares []*testClient
		without := func(all []*testClient, v *testClient) []*testClient {
			return slices.DeleteFunc(all, func(o *testClient) bool { return o == v })
		}
		for range 200 {
			if len(open) < limit || random.IntN(3) == 0 {
				open = append(open, connectClient(t, c))
				if len(open) > limit {
					closed := slices.Concat(spares, open[limit:])[0]
					require.ErrorIs(t, closed.receive().Err, wire.ErrBusy)
					require.NoError(t, closed.conn.Close())
					open, spares = without(open, closed), without(spares, closed)
				}
			}
			v := open[random.IntN(len(open))]
			require.NoError(t, v.roundTrip(ping).Err)
			spares = without(spares, v)
			if random.IntN(2) == 0 {
				_, err := v.conn.Write([]byte(wire.SpareMark + wire.SpareMark))
				require.NoError(t, err)
				spares = append(spares, v)
			}
			synctest.Wait()
		}
	})
}

func TestMarkIsIgnoredWhileARequestIsPending(t *testing.T) {
	withService(t, Options{ConnectionsMax: 1}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.hold = true
		v := connectClient(t, c)
		v.send(proposeRequest(1, "held"))
		_, err := v.conn.Write([]byte(wire.SpareMark))
		require.NoError(t, err)
		synctest.Wait()
		refused := connectClient(t, c)
		require.ErrorIs(t, refused.receive().Err, wire.ErrBusy)
		refused.awaitClose()
		f.release(1)
		require.NoError(t, v.receive().Err)
	})
}
