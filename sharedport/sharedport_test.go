package sharedport_test

import (
	"bytes"
	"crypto/tls"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/sharedport"
)

// clientHello returns the first record of a TLS client.
func clientHello(t *testing.T, protocols ...string) []byte {
	client, server := net.Pipe()
	defer server.Close()
	go tls.Client(client, &tls.Config{ServerName: "oarlock", NextProtos: protocols}).Handshake()
	record := make([]byte, sharedport.HeadBytesMax)
	n, err := server.Read(record)
	require.NoError(t, err)
	return record[:n]
}

type opening struct {
	bytes []byte
	owner sharedport.Owner
}

func openings(t *testing.T) []opening {
	return []opening{
		{wire.AppendHello(nil, wire.Hello{}), sharedport.Oarlock},
		{[]byte("\x94\x00\x01\xa4ping\x90"), sharedport.Oarlock},
		{[]byte("\x93\x02\xa4ping\x90"), sharedport.Oarlock},
		{clientHello(t, sharedport.ALPN), sharedport.Oarlock},
		{clientHello(t, "h2", sharedport.ALPN), sharedport.Oarlock},
		{clientHello(t), sharedport.Application},
		{clientHello(t, "h2", "http/1.1", "oarlock2"), sharedport.Application},
		{[]byte("GET /oarlock HTTP/1.1\r\n\r\n"), sharedport.Application},
		{[]byte(http2.ClientPreface), sharedport.Application},
		{[]byte("\xc1oarlocK"), sharedport.Application},
		{[]byte("\x16\x03\x01\xff\xff"), sharedport.Application},
	}
}

func TestMoreBytesNeverChangeADecision(t *testing.T) {
	seed := testcluster.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	for _, o := range openings(t) {
		require.Equal(t, o.owner, sharedport.Recognize(o.bytes), "%q", o.bytes)
		for n := range o.bytes {
			require.Contains(t, []sharedport.Owner{sharedport.Undecided, o.owner}, sharedport.Recognize(o.bytes[:n]))
		}
		for range 100 {
			damaged := append(bytes.Clone(o.bytes), make([]byte, sharedport.HeadBytesMax)...)[:sharedport.HeadBytesMax]
			damaged[random.IntN(min(len(o.bytes), 1<<random.IntN(12)))] = byte(random.Uint32())
			final := sharedport.Recognize(damaged)
			require.NotEqual(t, sharedport.Undecided, final, "seed %d", seed)
			require.Contains(t, []sharedport.Owner{sharedport.Undecided, final}, sharedport.Recognize(damaged[:random.IntN(2000)]), "seed %d", seed)
		}
	}
}

// connect adds a connection to port, and returns its other end.
func connect(t *testing.T, port *sharedport.Inbox) net.Conn {
	client, server := net.Pipe()
	require.NoError(t, port.Hand(server, nil))
	return client
}

func TestEachOwnerGetsAllBytesHoweverTheyArrive(t *testing.T) {
	all, seed := openings(t), testcluster.Seed(t)
	bubble.Test(t, func(t *testing.T) {
		random, port := rand.New(rand.NewPCG(seed, 0)), sharedport.NewInbox(nil)
		node, application := sharedport.Split(port)
		defer port.Close()
		for range 200 {
			o, partBytes := all[random.IntN(len(all))], 1+random.IntN(1<<random.IntN(12))
			sent := append(bytes.Clone(o.bytes), bytes.Repeat([]byte("more"), random.IntN(300))...)
			client := connect(t, port)
			go func() {
				defer client.Close()
				for rest := sent; len(rest) > 0; rest = rest[min(partBytes, len(rest)):] {
					client.Write(rest[:min(partBytes, len(rest))])
				}
			}()
			conn, err := map[sharedport.Owner]net.Listener{sharedport.Oarlock: node, sharedport.Application: application}[o.owner].Accept()
			require.NoError(t, err)
			got, err := io.ReadAll(conn)
			require.NoError(t, err)
			require.Equal(t, sent, got, "seed %d", seed)
		}
	})
}

func TestSilentConnectionDelaysNobodyAndGoesToTheApplication(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		port, began := sharedport.NewInbox(nil), time.Now()
		node, application := sharedport.Split(port)
		defer port.Close()
		silent := connect(t, port)
		go connect(t, port).Write([]byte(wire.PeerMagic))
		_, err := node.Accept()
		require.NoError(t, err)
		require.Zero(t, time.Since(began))

		conn, err := application.Accept()
		require.NoError(t, err)
		time.Sleep(time.Hour)
		go silent.Write([]byte("x"))
		_, err = conn.Read(make([]byte, 1))
		require.NoError(t, err, "the deadline was removed")
	})
}

func TestPortClosesWithItsSecondListener(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		port := sharedport.NewInbox(nil)
		node, application := sharedport.Split(port)
		require.NoError(t, application.Close())
		require.NoError(t, application.Close())
		refused := connect(t, port)
		_, _ = refused.Write([]byte("GET"))
		_, err := refused.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
		go connect(t, port).Write([]byte(wire.PeerMagic))
		_, err = node.Accept()
		require.NoError(t, err)
		require.NoError(t, node.Close())
		_, err = port.Accept()
		require.ErrorIs(t, err, net.ErrClosed)

		port = sharedport.NewInbox(nil)
		node, _ = sharedport.Split(port)
		require.NoError(t, port.Close())
		_, err = node.Accept()
		require.ErrorIs(t, err, net.ErrClosed)
	})
}

func TestInboxClosesWhatItCannotDeliver(t *testing.T) {
	inbox := sharedport.NewInbox(nil)
	var clients []net.Conn
	for range 1024 {
		clients = append(clients, connect(t, inbox))
	}
	client, server := net.Pipe()
	require.ErrorIs(t, inbox.Hand(server, nil), sharedport.ErrBacklog)
	require.NoError(t, inbox.Close())
	require.ErrorIs(t, inbox.Hand(server, nil), net.ErrClosed)
	for _, c := range append(clients, client) {
		_, err := c.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
	}
}
