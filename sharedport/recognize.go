// Package sharedport lets a node and the application's own server, such as HTTP or gRPC, use one port:
//
//	port, err := net.Listen("tcp", "10.0.0.7:8080")
//	forNode, forHTTP := sharedport.Split(port)
//	go http.Serve(forHTTP, handler)
//	node, err := oarlock.Start(oarlock.Options{Listener: forNode, …})
//
// The first bytes of a connection decide who gets it, so other servers, clients and the oarlock command connect as they
// do to any node. A program that accepts connections itself calls [Recognize] and hands them to an [Inbox].
package sharedport

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// Owner is the party to which a connection belongs.
type Owner uint8

// The results of Recognize.
const (
	Undecided   Owner = iota // more bytes are needed
	Oarlock                  // the connection comes from another server or from a client
	Application              // the connection uses any other protocol
)

// ALPN is the application protocol that oarlock's servers and clients offer in a TLS handshake. A client with its own
// TLS settings must list it in tls.Config.NextProtos to reach a node on a shared port.
const ALPN = wire.ALPN

// HeadBytesMax is the most bytes that Recognize needs. It is the size of the largest TLS record.
const HeadBytesMax = recordHeaderBytes + 16<<10

const (
	recordHeaderBytes = 5
	tlsHandshake      = "\x16\x03" // the record type, and the first byte of the version
)

// beginnings are the first bytes of a server's handshake, of a MessagePack-RPC request and of a notification.
var beginnings = [...]string{wire.PeerMagic, "\x94\x00", "\x93\x02"}

// Recognize decides from a connection's first bytes whether it is for oarlock or for the application. More bytes never
// change a decision. With HeadBytesMax bytes, the result is never Undecided.
//
// Without TLS, oarlock's connections begin with the byte 0xc1, 0x93 or 0x94; all MessagePack-RPC therefore counts as oarlock's.
// With TLS, they offer the protocol named by the constant ALPN in their first record. Recognize authenticates nobody.
func Recognize(head []byte) Owner {
	for _, beginning := range beginnings {
		if n := min(len(head), len(beginning)); string(head[:n]) != beginning[:n] {
			continue
		} else if n < len(beginning) {
			return Undecided
		}
		return Oarlock
	}
	if n := min(len(head), len(tlsHandshake)); string(head[:n]) != tlsHandshake[:n] {
		return Application
	}
	if len(head) < recordHeaderBytes {
		return Undecided
	}
	switch end := recordHeaderBytes + int(binary.BigEndian.Uint16(head[3:])); {
	case end > HeadBytesMax:
		return Application
	case len(head) < end:
		return Undecided
	case offersALPN(head[:end]):
		return Oarlock
	}
	return Application
}

var errHelloRead = errors.New("the ClientHello was read")

// offersALPN reports whether a TLS record is a ClientHello that offers oarlock's protocol, ALPN. To parse the record,
// it starts a handshake with package tls, and aborts it before a certificate is needed.
func offersALPN(record []byte) (offered bool) {
	settings := &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		offered = slices.Contains(hello.SupportedProtos, ALPN)
		return nil, errHelloRead
	}}
	_ = tls.Server(recordedConn{bytes.NewReader(record)}, settings).Handshake() // The handshake always fails, by design.
	return offered
}

// recordedConn is a connection that delivers recorded bytes and discards all output.
type recordedConn struct{ io.Reader }

func (recordedConn) Write(p []byte) (int, error)      { return len(p), nil }
func (recordedConn) Close() error                     { return nil }
func (recordedConn) LocalAddr() net.Addr              { return noAddress{} }
func (recordedConn) RemoteAddr() net.Addr             { return noAddress{} }
func (recordedConn) SetDeadline(time.Time) error      { return nil }
func (recordedConn) SetReadDeadline(time.Time) error  { return nil }
func (recordedConn) SetWriteDeadline(time.Time) error { return nil }
