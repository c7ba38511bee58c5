// Package guide contains the code that docs/go/guide.md and docs/build/reads.md show.
package guide

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"strconv"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
)

type counter struct{ value int64 }

func (c *counter) Apply(e oarlock.Entry) []byte {
	n, err := strconv.ParseInt(string(e.Command), 10, 64)
	if err != nil {
		return []byte("not a number") // Reject a bad command with a result, never with a panic.
	}
	c.value += n
	return strconv.AppendInt(nil, c.value, 10)
}

func (c *counter) Query([]byte) ([]byte, error) {
	return strconv.AppendInt(nil, c.value, 10), nil
}

func (c *counter) Snapshot() (oarlock.Snapshot, error) {
	state, err := binary.Append(nil, binary.BigEndian, c.value)
	return oarlock.Encoded(state), err
}

func (c *counter) Restore(snapshot io.Reader) error {
	return binary.Read(snapshot, binary.BigEndian, &c.value)
}

func (*counter) Application() (name, version string) { return "counter", "1" }

func start(ctx context.Context, id oarlock.ServerID, dir string, members ...oarlock.Member) (*oarlock.Node, error) {
	return oarlock.Run(ctx, oarlock.Options{Cluster: "counters", ID: id, Dir: dir, Machine: &counter{}}, members...)
}

func addRemotely(ctx context.Context, servers ...string) ([]byte, error) {
	c, err := client.New(client.Options{Servers: servers})
	if err != nil {
		return nil, err
	}
	value, err := c.Propose(ctx, []byte("1"))
	return value, errors.Join(err, c.Close())
}

func connectWithTLS(servers ...string) (*client.Client, error) {
	dial, err := config.ClientDial(config.TLS{
		Certificate: "tls/client-app.crt", Key: "tls/client-app.key", Authorities: "tls/ca.crt",
	})
	if err != nil {
		return nil, err
	}
	return client.New(client.Options{Servers: servers, Dial: dial})
}

func backUp(ctx context.Context, node *oarlock.Node, path string) error {
	_, err := node.BackupFile(ctx, path, oarlock.BackupOptions{})
	return err
}
