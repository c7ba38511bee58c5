package main

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// startServices starts a cluster of three nodes, and returns a service for each.
func startServices(t *testing.T) (services []service) {
	var members []oarlock.Member
	var listeners []net.Listener
	for id := oarlock.ServerID(1); id <= 3; id++ {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, listener.Close()) })
		listeners = append(listeners, listener)
		members = append(members, oarlock.Member{ID: id, Address: listener.Addr().String()})
	}
	for i, member := range members {
		node, err := oarlock.Run(t.Context(), oarlock.Options{
			Cluster: "seats-test", ID: member.ID, Dir: t.TempDir(), Machine: seats.New(), Listener: listeners[i],
		}, members...)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, node.Close()) })
		services = append(services, service{node})
	}
	for _, s := range services {
		require.NoError(t, s.node.WaitReady(t.Context()))
	}
	return services
}

func TestHandlersKeepABookingWhenAServerStops(t *testing.T) {
	send := func(handler http.HandlerFunc, seat, guest string) string {
		request, response := httptest.NewRequest("", "/", nil), httptest.NewRecorder()
		request.SetPathValue("seat", seat)
		request.SetPathValue("guest", guest)
		handler(response, request)
		return fmt.Sprint(response.Code, " ", strings.TrimSpace(response.Body.String()))
	}
	services := startServices(t)
	require.Equal(t, "200 booked seats: 1", send(services[0].put, "A7", "Ada"))
	require.Equal(t, "409 seat A7 is taken", send(services[1].put, "A7", "Bob"))
	require.NoError(t, services[0].node.Close())
	require.Equal(t, "200 Ada", send(services[2].get, "A7", ""))
}
