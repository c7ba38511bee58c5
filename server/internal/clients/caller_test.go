package clients

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

func TestLateCancellationsAreBoundedAndHarmNoOtherRequest(t *testing.T) {
	withService(t, Options{OutstandingMax: 4}, func(t *testing.T, _ *fakeBackend, c *Service) {
		require.NoError(t, connectClient(t, c).roundTrip(wire.ClientRequest{ID: 1, Method: wire.MethodPing}).Err)
		k := onlyConnection(c)
		first := k.newCall(&wire.ClientRequest{ID: 1000}).Caller()
		for id := range uint32(100) {
			k.cancelWait(id)
			require.LessOrEqual(t, len(k.cancelled), 8)
		}
		second := k.newCall(&wire.ClientRequest{ID: 99}).Caller()
		k.cancelWait(1000)
		require.True(t, first.HasLeft())
		require.False(t, second.HasLeft())
		k.abort()
		require.True(t, second.HasLeft())
	})
}
