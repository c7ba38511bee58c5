package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

const (
	// linkQueue is how far one connection may send ahead of its link. The sockets on both sides buffer more, as in a tunnel.
	linkQueue   = 100 * time.Millisecond
	packetBytes = 8 << 10
	// packetsMax limits the packets that are on their way in one direction of a connection.
	packetsMax = 1024
)

// network forwards connections on loopback. Each pair of servers has a link with a rate and a delay in each direction,
// which all their connections share. Connections of other processes pass at full speed.
type network struct {
	ctx       context.Context
	rate      int // bytes a second, or 0 for no limit
	roundTrip time.Duration

	mu       sync.Mutex
	pids     map[int]int          // by server
	freeAt   map[[2]int]time.Time // by sender and receiver
	received map[int]int          // bytes by server
}

// expose returns an address that leads to a server's own one.
func (n *network) expose(server int, address string) (string, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(n.ctx, func() { _ = listener.Close() }) // The trial has ended.
	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			go n.forward(near, server, address)
		}
	}()
	return listener.Addr().String(), nil
}

// forward reports a failure by closing the connection, as a network does.
func (n *network) forward(near net.Conn, to int, address string) {
	ctx, cancel := context.WithCancel(n.ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = near.Close() })
	from, err := n.dialler(near)
	if err != nil {
		return
	}
	if from != 0 {
		time.Sleep(n.roundTrip) // TCP's handshake
	}
	far, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	context.AfterFunc(ctx, func() { _ = far.Close() })
	go func() {
		defer cancel()
		n.carry(ctx, far, near, [2]int{to, from})
	}()
	n.carry(ctx, near, far, [2]int{from, to})
}

// carry copies one direction of a connection, until either side fails.
func (n *network) carry(ctx context.Context, source, sink net.Conn, link [2]int) {
	type packet struct {
		bytes    []byte
		arriveAt time.Time
	}
	packets := make(chan packet, packetsMax)
	go func() {
		defer close(packets)
		for {
			bytes := make([]byte, packetBytes)
			size, err := source.Read(bytes)
			if err != nil {
				return
			}
			sentAt, arriveAt := n.schedule(link, size)
			select {
			case packets <- packet{bytes[:size], arriveAt}:
				time.Sleep(time.Until(sentAt) - linkQueue)
			case <-ctx.Done():
				return
			}
		}
	}()
	for p := range packets {
		time.Sleep(time.Until(p.arriveAt))
		if _, err := sink.Write(p.bytes); err != nil {
			return
		}
	}
}

// schedule queues a packet on a link.
func (n *network) schedule(link [2]int, bytes int) (sentAt, arriveAt time.Time) {
	sentAt = time.Now()
	if link[0] == 0 || link[1] == 0 {
		return sentAt, sentAt
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.rate > 0 {
		sentAt = sentAt.Add(max(0, n.freeAt[link].Sub(sentAt)) + time.Duration(bytes)*time.Second/time.Duration(n.rate))
	}
	n.freeAt[link] = sentAt
	n.received[link[1]] += bytes
	return sentAt, sentAt.Add(n.roundTrip / 2)
}

// takeReceived returns the most bytes that one server has received since the last call.
func (n *network) takeReceived() (most int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, bytes := range n.received {
		most = max(most, bytes)
	}
	clear(n.received)
	return most
}

// dialler returns the server that has opened a connection, or 0 for another process. The address does not show that, and
// the systems differ: oarlock's leader dials its followers, and etcd's followers dial their leader.
func (n *network) dialler(c net.Conn) (server int, err error) {
	socket, err := otherEnd(c)
	if err != nil {
		return 0, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for server, pid := range n.pids {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // The pattern is valid.
		for _, file := range files {
			if target, err := os.Readlink(file); err == nil && target == socket {
				return server, nil
			}
		}
	}
	return 0, nil
}

// otherEnd returns the name that the other socket of a connection has in /proc.
func otherEnd(c net.Conn) (string, error) {
	port := func(a net.Addr) string { return fmt.Sprintf(":%04X", a.(*net.TCPAddr).Port) }
	sockets, err := os.ReadFile("/proc/net/tcp")
	for line := range strings.Lines(string(sockets)) {
		f := strings.Fields(line)
		if len(f) > 9 && f[9] != "0" && strings.HasSuffix(f[1], port(c.RemoteAddr())) && strings.HasSuffix(f[2], port(c.LocalAddr())) {
			return "socket:[" + f[9] + "]", nil
		}
	}
	return "", errors.Join(err, errors.New("the connection has ended"))
}
