package clients

import (
	"fmt"
	"net"
	"testing"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

// BenchmarkServe measures one client with 64 pending requests over loopback TCP, against a backend that responds
// immediately.
func BenchmarkServe(b *testing.B) {
	for _, c := range []struct{ command, result int }{{16, 16}, {128, 4 << 10}, {64 << 10, 16}, {16, 64 << 10}, {16, 1 << 20}} {
		b.Run(fmt.Sprintf("command=%d/result=%d", c.command, c.result), func(b *testing.B) {
			f := newFakeBackend()
			f.result, f.commandBytesMax = make([]byte, c.result), 1<<20
			served := New(sinkBackend{f}, Options{}, nil)
			defer served.Close()
			listener := testcluster.Listen(b)
			go func() { _ = served.Serve(listener) }() // Close makes Serve return
			conn, err := net.Dial("tcp", listener.Addr().String())
			if err != nil {
				b.Fatal(err)
			}
			defer func() { _ = conn.Close() }()
			request := proposeRequest(1, string(make([]byte, c.command)))
			raw := wire.AppendClientRequest(nil, &request)
			room := make(chan struct{}, 64)
			b.ReportAllocs()
			b.SetBytes(int64(c.command + c.result))
			go func() {
				for range b.N {
					room <- struct{}{}
					if _, err := conn.Write(raw); err != nil {
						return
					}
				}
			}()
			r := wire.NewClientReader(conn, 4<<20, false)
			for answered := 0; answered < b.N; {
				message, err := r.Buffered()
				if err == nil && message == nil {
					err = r.Fill()
				}
				if err != nil {
					b.Fatal(err)
				}
				if message != nil {
					answered++
					<-room
				}
			}
		})
	}
}

func (sinkBackend) Enqueue(_ wire.LocalProposal, done wire.LocalCompletion) wire.LocalTurn {
	done.Complete(nil, nil)
	return nil
}
