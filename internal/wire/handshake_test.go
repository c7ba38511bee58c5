package wire

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func exampleIdentity(server raft.ServerID) PeerIdentity {
	return PeerIdentity{
		Cluster: raft.ClusterID{0: 0xc1, 15: 9}, Server: server, Store: raft.StoreID{0: 0xa0, 15: byte(server)},
		Run: raft.RunID(server) << 40, FrameBytesMax: 8 << 20, BlockBytesMax: 4 << 20, Release: "7.1.0-dev",
	}
}

func exampleHello() Hello {
	return Hello{
		VersionMin: 4, VersionMax: 4, Lane: LaneEntries, From: exampleIdentity(2), To: 1, ToStore: exampleIdentity(1).Store, Address: "two.example:7000",
		ClientAddress: "two.example:7500",
	}
}

// readOnlyFrame reads the only frame in b.
func readOnlyFrame(t require.TestingT, b []byte) Frame {
	f, err := NewFrameReader(bytes.NewReader(b), HandshakeBytesMax).Next()
	require.NoError(t, err)
	require.Equal(t, len(b), f.Size())
	return f
}

func TestHandshakeEncodingMatchesTheGoldenFile(t *testing.T) {
	compareGolden(t, "handshake.golden", []goldenCase{
		{"magic and hello", AppendHello(nil, exampleHello())},
		{"welcome", AppendWelcome(nil, Welcome{Version: 4, From: exampleIdentity(1)})},
		{"refusal", AppendRefused(nil, &Refused{Code: RefusedCluster, Reason: "another cluster"})},
		{"keepalive", AppendKeepalive(nil)},
	})
}

func TestHandshakeRoundTrips(t *testing.T) {
	hello, ok := strings.CutPrefix(string(AppendHello(nil, exampleHello())), PeerMagic)
	require.True(t, ok)
	got, err := DecodeHello(readOnlyFrame(t, []byte(hello)))
	require.NoError(t, err)
	require.Equal(t, exampleHello(), got)

	w := Welcome{Version: 4, From: exampleIdentity(1)}
	welcome, err := DecodeAnswer(readOnlyFrame(t, AppendWelcome(nil, w)))
	require.NoError(t, err)
	require.Equal(t, w, welcome)

	_, err = DecodeAnswer(readOnlyFrame(t, AppendRefused(nil, &Refused{Code: RefusedBusy, Reason: strings.Repeat("full ", 1000)})))
	var refused *Refused
	require.ErrorAs(t, err, &refused)
	require.Equal(t, RefusedBusy, refused.Code)
	require.Len(t, refused.Reason, refusalReasonBytesMax)
}

func TestHandshakeOfALaterVersionMayBeLonger(t *testing.T) {
	whole := AppendHello(nil, exampleHello())[len(PeerMagic)+FrameHeaderSize:]
	grown := append(append([]byte{0x90 | helloValues + 1}, whole[1:]...), 0xa1, 'x')
	h, err := DecodeHello(Frame{Type: FrameHello, Head: grown})
	require.NoError(t, err)
	require.Equal(t, exampleHello(), h)
}

func TestHandshakeRefusesAMismatchedPeer(t *testing.T) {
	local := exampleIdentity(1)
	version, err := Accept(local, exampleHello())
	require.NoError(t, err)
	require.EqualValues(t, exampleHello().VersionMax, version, "the highest version that both support")
	require.NoError(t, Agree(exampleIdentity(2), 1, raft.StoreID{}, Welcome{Version: 4, From: local}))

	cases := []struct {
		name  string
		code  RefusalCode
		spoil func(*Hello)
	}{
		{"newer versions only", RefusedVersion, func(h *Hello) { h.VersionMin, h.VersionMax = PeerVersionMax+1, PeerVersionMax+1 }},
		{"older versions only", RefusedVersion, func(h *Hello) { h.VersionMin, h.VersionMax = 1, PeerVersionMin-1 }},
		{"another receiver", RefusedServer, func(h *Hello) { h.To = 7 }},
		{"another store", RefusedStore, func(h *Hello) { h.ToStore[4] = 1 }},
		{"our own id, and no store named", RefusedServer, func(h *Hello) { h.From.Server, h.ToStore = 1, raft.StoreID{} }},
		{"our own id and store", RefusedServer, func(h *Hello) { h.From = exampleIdentity(1) }},
		{"an outdated release", RefusedRelease, func(h *Hello) { h.From.Release = "0.9.0" }},
		{"an outdated release of another cluster", RefusedCluster, func(h *Hello) { h.From.Release, h.From.Cluster[3] = "0.9.0", 1 }},
		{"no id", RefusedServer, func(h *Hello) { h.From.Server = 0 }},
		{"another cluster", RefusedCluster, func(h *Hello) { h.From.Cluster[3] = 1 }},
		{"blocks larger than our frames", RefusedLimits, func(h *Hello) { h.From.BlockBytesMax = 8<<20 - FrameOverheadMax + 1 }},
		{"frames smaller than our blocks", RefusedLimits, func(h *Hello) { h.From.FrameBytesMax = 4<<20 + FrameOverheadMax - 1 }},
	}
	for _, c := range cases {
		h := exampleHello()
		c.spoil(&h)
		_, err := Accept(local, h)
		require.ErrorIs(t, err, &Refused{Code: c.code}, c.name)
		require.False(t, errors.Is(err, &Refused{Code: RefusedBusy}))
		if c.code != RefusedVersion && c.name != "another receiver" && c.name != "another store" {
			err = Agree(local, h.From.Server, raft.StoreID{}, Welcome{Version: 4, From: h.From})
			require.ErrorIs(t, err, &Refused{Code: c.code}, c.name)
		}
	}
	require.ErrorIs(t, Agree(local, 3, raft.StoreID{}, Welcome{Version: 4, From: exampleIdentity(2)}), &Refused{Code: RefusedServer})
	require.ErrorIs(t, Agree(local, 2, raft.StoreID{}, Welcome{Version: PeerVersionMax + 1, From: exampleIdentity(2)}), &Refused{Code: RefusedVersion})
	require.ErrorIs(t, Agree(local, 2, exampleIdentity(3).Store, Welcome{Version: 4, From: exampleIdentity(2)}), &Refused{Code: RefusedStore})
}

// While a server is being replaced, the old and the new server have the same id and may need to connect.
func TestServersWithTheSameIDConnectOnlyIfTheStoreIsNamed(t *testing.T) {
	local, other := exampleIdentity(1), exampleIdentity(1)
	other.Store = raft.StoreID{0: 0xa1}
	h := exampleHello()
	h.From = other
	_, err := Accept(local, h)
	require.NoError(t, err)
	require.NoError(t, Agree(other, 1, local.Store, Welcome{Version: 4, From: local}))
	require.ErrorIs(t, Agree(other, 1, raft.StoreID{}, Welcome{Version: 4, From: local}), &Refused{Code: RefusedServer})
	require.ErrorIs(t, Agree(local, 1, local.Store, Welcome{Version: 4, From: local}), &Refused{Code: RefusedServer})
}

// The handshake of 0.10.0 ends before the release.
func TestHandshakeWithoutAReleaseIsRefusedAsOutdated(t *testing.T) {
	want := exampleHello()
	want.From.Release = ""
	head := AppendHello(nil, want)[len(PeerMagic)+FrameHeaderSize:]
	h, err := DecodeHello(Frame{Type: FrameHello, Head: append([]byte{0x90 | helloValuesWithAddresses}, head[1:len(head)-1]...)})
	require.NoError(t, err)
	require.Equal(t, want, h)
	_, refusal := Accept(exampleIdentity(1), h)
	require.ErrorIs(t, refusal, &Refused{Code: RefusedRelease})
	require.ErrorContains(t, refusal, "server 2 runs oarlock 0.10.0 or earlier")

	head = AppendWelcome(nil, Welcome{Version: 4, From: want.From})[FrameHeaderSize:]
	w, err := DecodeAnswer(Frame{Type: FrameWelcome, Head: append([]byte{0x90 | welcomeValuesMin}, head[1:len(head)-1]...)})
	require.NoError(t, err)
	require.Equal(t, want.From, w.From)
	require.Equal(t, refusal, Agree(exampleIdentity(1), 2, raft.StoreID{}, w))
}

func TestShortHelloOfAnOldProtocolIsRefusedForItsRelease(t *testing.T) {
	old := exampleHello()
	old.VersionMin, old.VersionMax = 1, 1
	old.ToStore, old.Address, old.ClientAddress, old.From.Release = raft.StoreID{}, "", "", ""
	head := AppendHello(nil, old)[len(PeerMagic)+FrameHeaderSize:]
	h, err := DecodeHello(Frame{Type: FrameHello, Head: append([]byte{0x90 | helloValuesMin}, head[1:len(head)-3-18]...)})
	require.NoError(t, err)
	require.Equal(t, old, h)
	_, err = Accept(exampleIdentity(1), h)
	require.ErrorIs(t, err, &Refused{Code: RefusedRelease})
}

func TestHelloOmitsAnAddressThatIsTooLong(t *testing.T) {
	h := exampleHello()
	h.Address = strings.Repeat("a", AddressBytesMax)
	got, err := DecodeHello(readOnlyFrame(t, AppendHello(nil, h)[len(PeerMagic):]))
	require.NoError(t, err)
	require.Equal(t, h, got)
	h.Address += "a"
	got, err = DecodeHello(readOnlyFrame(t, AppendHello(nil, h)[len(PeerMagic):]))
	require.NoError(t, err)
	require.Empty(t, got.Address)
}

func TestHandshakeAcceptsABlockLimitThatExactlyFitsTheFrameLimit(t *testing.T) {
	h := exampleHello()
	h.From.BlockBytesMax = 8<<20 - FrameOverheadMax
	h.From.FrameBytesMax = 4<<20 + FrameOverheadMax
	_, err := Accept(exampleIdentity(1), h)
	require.NoError(t, err)
}

func TestPeerMagicCannotBeginARequestOfAClient(t *testing.T) {
	first := PeerMagic[0]
	require.False(t, first&0xf0 == 0x90 || first == 0xdc || first == 0xdd, "begins a MessagePack array")
	require.False(t, 'A' <= first && first <= 'Z', "begins an HTTP method")
	require.NotEqual(t, byte(0x16), first, "begins a TLS handshake")
}

func FuzzHandshake(f *testing.F) {
	f.Add(AppendHello(nil, exampleHello())[len(PeerMagic):])
	f.Add(AppendWelcome(nil, Welcome{Version: 4, From: exampleIdentity(1)}))
	f.Add(AppendRefused(nil, &Refused{Code: RefusedCluster, Reason: "another cluster"}))
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, head := range [][]byte{b, b[min(len(b), FrameHeaderSize):]} {
			for _, typ := range []FrameType{FrameHello, FrameWelcome, FrameRefusal} {
				frame := Frame{Type: typ, Head: head}
				if h, err := DecodeHello(frame); err != nil {
					require.ErrorIs(t, err, ErrMalformed)
				} else {
					again, err := DecodeHello(readOnlyFrame(t, AppendHello(nil, h)[len(PeerMagic):]))
					require.NoError(t, err)
					require.Equal(t, h, again)
				}
				var refused *Refused
				if _, err := DecodeAnswer(frame); err != nil && !errors.As(err, &refused) {
					require.ErrorIs(t, err, ErrMalformed)
				}
			}
		}
		if _, err := NewFrameReader(bytes.NewReader(b), HandshakeBytesMax).Next(); err != nil &&
			!errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			require.ErrorIs(t, err, ErrMalformed)
		}
	})
}
