package compat

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// This file is the application that wrote list.zip in testdata. It must compile against 0.5.0, and behave as it did then.

const listedWitness = 3

type diary struct{ Lines []string }

var diaryModel = oarlock.NewModel(&diary{}, func(d *diary, _ oarlock.Entry, line string) ([]string, error) {
	d.Lines = append(d.Lines, line)
	return d.Lines, nil
})

// A listedCluster has two full servers and a witness. The list has made-up addresses, so that it needs no particular ports.
type listedCluster struct {
	t         *testing.T
	ctx       context.Context
	dir       string
	members   []oarlock.Member
	listeners map[string]net.Listener
}

func newListedCluster(t *testing.T, dir string) *listedCluster {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	members, err := oarlock.ParseMembers("1@localhost:1,2@localhost:2,3@localhost:3")
	require.NoError(t, err)
	c := &listedCluster{t: t, ctx: ctx, dir: dir, members: members, listeners: map[string]net.Listener{}}
	for _, m := range members {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, listener.Close()) })
		c.listeners[m.Address] = listener
	}
	return c
}

func (c *listedCluster) run(id oarlock.ServerID) *oarlock.Node {
	n, err := oarlock.Run(c.ctx, oarlock.Options{
		Cluster: "diary", ID: id, Dir: filepath.Join(c.dir, fmt.Sprint(id)), Machine: diaryModel.New(), Witness: id == listedWitness,
		Tags: map[string]string{"zone": fmt.Sprint("site-", id)}, Settings: map[string]string{"log.segment_bytes": "1 MiB"},
		Logger: slog.New(slog.DiscardHandler), Listener: c.listeners[c.members[id-1].Address],
		Dial: func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", c.listeners[address].Addr().String())
		},
	}, c.members...)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, n.Close()) })
	return n
}

// write adds a line, and returns all lines.
func (c *listedCluster) write(n *oarlock.Node, line string) []string {
	lines, err := diaryModel.Propose(c.ctx, n, line)
	require.NoError(c.t, err)
	return lines
}
