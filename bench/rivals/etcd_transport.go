package rivals

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"syscall"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// etcdLink carries the messages from one member to another over plain TCP, each after its length. That is faster than
// the etcd server's transport, which uses HTTP. A link does not reconnect.
type etcdLink struct {
	conn  net.Conn
	queue chan *raftpb.Message
}

const (
	etcdQueueLength = 4096 // as in the etcd server's transport
	etcdBufferBytes = 64 << 10
)

// connect opens a link to each other member, and accepts one from each.
func (m *etcdMember) connect(addresses []string) error {
	listener, err := net.Listen("tcp", addresses[m.id-1])
	if err != nil {
		return err
	}
	defer listener.Close() //nolint:errcheck // the accepted connections do not depend on it
	for i, address := range addresses {
		to := uint64(i + 1)
		if to == m.id {
			continue
		}
		conn, err := Dial(address)
		if err != nil {
			return err
		}
		l := &etcdLink{conn: conn, queue: make(chan *raftpb.Message, etcdQueueLength)}
		m.links[to], m.conns = l, append(m.conns, conn)
		m.running.Go(func() { m.linkEnded(l.write(m.stop)) })
	}
	for range m.links {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		m.conns = append(m.conns, conn)
		m.running.Go(func() { m.linkEnded(m.receive(conn)) })
	}
	return nil
}

// linkEnded fails the member, unless the other one has ended. The members close one after another, and the benchmark
// notices a process that ends too early.
func (m *etcdMember) linkEnded(err error) {
	peerEnded := errors.Is(err, io.EOF) || errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)
	if !peerEnded {
		m.fail(err)
	}
}

// transmit queues a message. Like every transport of this library, it drops the message if the queue is full.
func (m *etcdMember) transmit(message *raftpb.Message) (queued bool) {
	select {
	case m.links[message.GetTo()].queue <- message:
		return true
	default:
		return false
	}
}

// write sends the messages that are queued together with one system call.
func (l *etcdLink) write(stop <-chan struct{}) error {
	var frames []byte
	for {
		select {
		case message := <-l.queue:
			at := len(frames)
			var err error
			if frames, err = (proto.MarshalOptions{}).MarshalAppend(append(frames, 0, 0, 0, 0), message); err != nil {
				return err
			}
			binary.LittleEndian.PutUint32(frames[at:], uint32(len(frames)-at-4))
		case <-stop:
			return nil
		}
		if len(l.queue) == 0 || len(frames) >= etcdBufferBytes {
			if _, err := l.conn.Write(frames); err != nil {
				return err
			}
			frames = frames[:0]
		}
	}
}

// receive passes messages to the member's loop until the connection ends.
func (m *etcdMember) receive(conn net.Conn) error {
	in := bufio.NewReaderSize(conn, etcdBufferBytes)
	var head [4]byte
	var body []byte
	for {
		if _, err := io.ReadFull(in, head[:]); err != nil {
			return err
		}
		length := int(binary.LittleEndian.Uint32(head[:]))
		body = slices.Grow(body[:0], length)[:length]
		if _, err := io.ReadFull(in, body); err != nil {
			return err
		}
		message := &raftpb.Message{}
		if err := proto.Unmarshal(body, message); err != nil {
			return err
		}
		m.inbox.put(func(i *etcdInbox) { i.messages = append(i.messages, message) })
	}
}
