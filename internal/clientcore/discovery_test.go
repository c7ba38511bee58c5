package clientcore

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A client may outlive all the servers in its options.
func TestClientTriesAddressesLearnedFromHello(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: []string{"one"}, ByID: map[raft.ServerID]string{2: "two's door for clients"}})
	s.core.leaderRoute.addressIndex, s.core.leaderRoute.target = 0, "one"
	s.start(OpPropose, "x")
	id := s.connectTo("one", 1, wire.ClientAddress{ID: 1, Address: "one"}, wire.ClientAddress{ID: 2, Address: "two"}, wire.ClientAddress{ID: 3, Address: "three"})
	s.core.Disconnected(s.now, id, errors.New("gone"))
	s.collectActions()
	var tried []string
	for range 4 {
		s.advanceToDeadline()
		d := s.dials[len(s.dials)-1]
		tried = append(tried, d.Address)
		s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
		s.collectActions()
	}
	require.ElementsMatch(t, []string{"one", "two's door for clients", "three", "two"}, tried)
	given := slices.Index(tried, "two's door for clients")
	require.Greater(t, slices.Index(tried, "two"), given, "the address that is given comes first")
}

// A caller that asks for one server's status must not receive the status of another server.
func TestStatusAndStaleQueriesUseOnlyConfiguredAddresses(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: []string{"one"}, Sessionless: true})
	s.start(OpStatus, "look")
	id := s.connectTo("one", 1, wire.ClientAddress{ID: 1, Address: "one"}, wire.ClientAddress{ID: 2, Address: "two"})
	s.takeRequest(id, wire.MethodStatus)
	s.core.Disconnected(s.now, id, errors.New("gone"))
	s.collectActions()
	for n := range 4 {
		if n == 2 {
			s.start(OpQueryLocal, "what it has")
		}
		s.advanceToDeadline()
		d := s.dials[len(s.dials)-1]
		require.Equal(t, "one", d.Address)
		s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
		s.collectActions()
	}
	s.start(OpPropose, "x") // a proposal needs the leader, so discovery starts
	tried := map[string]bool{}
	for range 4 {
		s.advanceToDeadline()
		d := s.dials[len(s.dials)-1]
		tried[d.Address] = true
		s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
		s.collectActions()
	}
	require.Equal(t, map[string]bool{"one": true, "two": true}, tried)
}

func TestFullAddressListEvictsTheOldestLearnedAddress(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: []string{"one", "two"}})
	for n := range 3 * addressesMax {
		s.core.addAddress(fmt.Sprint(n))
		s.core.addAddress("two")
		s.core.addAddress("")
	}
	require.Len(t, s.core.addresses, addressesMax)
	require.Equal(t, []string{"one", "two"}, s.core.addresses[:2])
	require.True(t, slices.Contains(s.core.addresses, fmt.Sprint(3*addressesMax-1)), "the newest is there")
	require.Equal(t, fmt.Sprint(2*addressesMax+2), s.core.addresses[2], "the oldest learned address was evicted")

	var many []string
	for n := range 2 * addressesMax {
		many = append(many, fmt.Sprint(n))
	}
	s = newCoreDriver(t, Options{Addresses: many})
	s.core.addAddress("another")
	require.Equal(t, many[:addressesMax], s.core.addresses)
}
