package remote

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

func TestPoolReusesOnlyAWorkingConnectionToAServersOwnAddress(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		servers := map[string]*fakeServer{"a": {own: "a"}, "balancer": {own: "a"}, "shared": {own: "shared", knows: "shared"}}
		var pool Pool
		defer pool.Close() // Otherwise synctest reports the goroutines of the servers.
		q := surveyOf(t, servers).Question
		q.Dialer.Dial = pool.Over(q.Dialer.Dial)
		dialsOfThreeQuestions := func(address string) int {
			before := servers[address].drops
			for range 3 {
				require.NoError(t, q.Ask(t.Context(), address).Err)
				time.Sleep(2 * DefaultSilenceMax)
			}
			return before - servers[address].drops
		}
		require.Equal(t, 3, dialsOfThreeQuestions("balancer"))
		require.Equal(t, 3, dialsOfThreeQuestions("shared"))
		require.Equal(t, 1, dialsOfThreeQuestions("a"))
		time.Sleep(poolIdleMax)
		require.Equal(t, 1, dialsOfThreeQuestions("a"))
		pool.idle["a"].Conn = resetConn{pool.idle["a"].Conn}
		require.Equal(t, 1, dialsOfThreeQuestions("a"))
	})
}

// resetConn is a connection to a server that has restarted.
type resetConn struct{ net.Conn }

func (resetConn) Read([]byte) (int, error) { return 0, io.EOF }
