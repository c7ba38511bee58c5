package rivals

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// etcdLink carries the messages from one member to another over plain TCP, each after its length. That is faster than
// the etcd server's transport, which uses HTTP. A link does not reconnect, and its failure fails the cluster.
type etcdLink struct {
	near, far net.Conn
	queue     chan *raftpb.Message
}

const (
	etcdQueueLength = 4096 // as in the etcd server's transport
	etcdBufferBytes = 64 << 10
)

// connect opens the link to another member, and starts its writer and its reader.
func (m *etcdMember) connect(to *etcdMember) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer listener.Close() //nolint:errcheck // the accepted connection does not depend on it
	l := &etcdLink{queue: make(chan *raftpb.Message, etcdQueueLength)}
	m.links[to.id] = l
	if l.near, err = net.Dial("tcp", listener.Addr().String()); err != nil {
		return err
	}
	if l.far, err = listener.Accept(); err != nil {
		return err
	}
	m.running.Go(func() { m.fail(l.write(m.stop)) })
	m.running.Go(func() { m.fail(l.read(&to.inbox)) })
	return nil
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
			if _, err := l.near.Write(frames); err != nil {
				return err
			}
			frames = frames[:0]
		}
	}
}

// read passes messages to the receiver's loop until the connection ends.
func (l *etcdLink) read(to *etcdInbox) error {
	in := bufio.NewReaderSize(l.far, etcdBufferBytes)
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
		to.put(func(i *etcdInbox) { i.messages = append(i.messages, message) })
	}
}

func (l *etcdLink) close() {
	for _, conn := range []net.Conn{l.near, l.far} {
		if conn != nil {
			_ = conn.Close() // The measurement has ended, so unsent messages do not matter.
		}
	}
}
