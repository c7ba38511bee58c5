package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// helloBytesMax limits the size of a server's response to a hello request.
const helloBytesMax = 1 << 20

// fetchClientAddresses asks the server at address for the client addresses of all members. An old server reports none.
func fetchClientAddresses(conf *config.Config, address string, timeout time.Duration) (map[raft.ServerID]string, error) {
	dial, err := dialer(conf)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := dial(ctx, address)
	if err != nil {
		return nil, err
	}
	defer conn.Close() //nolint:errcheck // The response has been read.
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	request := wire.ClientRequest{ID: 1, Method: wire.MethodHello, Version: wire.ClientVersion, Cluster: conf.Cluster}
	if _, err := conn.Write(wire.AppendClientRequest(nil, &request)); err != nil {
		return nil, err
	}
	hello, err := readHello(conn)
	if err != nil {
		return nil, fmt.Errorf("asking %s for the members: %w", address, err)
	}
	addresses := make(map[raft.ServerID]string, len(hello.Members))
	for _, m := range hello.Members {
		addresses[raft.ServerID(m.ID)] = m.Address
	}
	return addresses, nil
}

func readHello(from io.Reader) (hello wire.ClientHello, err error) {
	r := wire.NewClientReader(from, helloBytesMax, false)
	for {
		raw, err := r.Buffered()
		if err != nil {
			return hello, err
		}
		if raw == nil {
			if err := r.Fill(); err != nil {
				return hello, err
			}
			continue
		}
		answer, err := wire.ParseClientResponse(raw)
		if err != nil {
			return hello, err
		}
		if answer.Err != nil {
			return hello, answer.Err
		}
		err = answer.ClientValue(&hello)
		return hello, err
	}
}
