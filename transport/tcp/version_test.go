package tcp_test

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A server that uses protocol version 1 closes the connection if it reads an unknown field.
func TestNewFieldsAreNotSentToAVersion1Peer(t *testing.T) {
	heard := make(chan raft.Message, 100)
	address, _ := startFakePeer(t, 2, func(_ net.Conn, frames *wire.FrameReader, _ wire.Lane) {
		for {
			f, err := frames.Next()
			if err != nil {
				return
			}
			var m raft.Message
			if f.Type == wire.FrameMessage && wire.DecodeMessage(f.Head, f.Body, &m) == nil {
				select {
				case heard <- m:
				default:
				}
			}
		}
	})
	a, _ := start(t, 1, nil)
	a.SetPeers([]raft.Member{member(2, address)})
	m := heartbeat(1, 2)
	m.Type, m.Applied, m.Full = raft.MessageHeartbeatResponse, 6, true
	for range 3 { // The sends happen before, during and after the handshake.
		a.Send([]raft.Message{m})
		got := <-heard
		require.Equal(t, raft.Round(7), got.Round)
		require.Zero(t, got.Applied)
		require.False(t, got.Full)
	}
}

func TestCurrentServersExchangeAllFields(t *testing.T) {
	a, _ := start(t, 1, nil)
	b, r := start(t, 2, nil)
	a.SetPeers([]raft.Member{member(2, b.Address())})
	requireDelivery(t, a, 1, r, 2) // Messages that are queued during the handshake have only the fields of version 1.
	m := heartbeat(1, 2)
	m.Type, m.Applied, m.Full = raft.MessageHeartbeatResponse, 6, true
	eventually(t, "a message with the new fields", func() bool {
		a.Send([]raft.Message{m})
		r.mu.Lock()
		defer r.mu.Unlock()
		last := r.messages[len(r.messages)-1]
		return last.Applied == 6 && last.Full
	})
}
