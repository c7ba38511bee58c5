package compat

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// This file is the application that wrote testdata/*/vault*. It must compile against 0.11.0, and behave as it did then.
// Its server has a secret, and its model is inside another state machine, so that the snapshot records the level.

type vault struct {
	Boxes  oarlock.Table[int, string]
	Opened time.Time
}

// deposit refuses odd numbers after its writes, which level 3 undoes.
func (v *vault) deposit(_ oarlock.Entry, n int) (string, error) {
	before := v.Opened
	v.Opened = time.Date(2030, time.January, n, 9, 0, 0, 0, time.FixedZone("CET", 60*60))
	v.Boxes.Put(n, before.String())
	if n%2 == 1 {
		return "", errors.New("the box is taken")
	}
	return fmt.Sprint(before, v.Boxes.Len()), nil
}

func (v *vault) show([]byte) ([]byte, error) {
	text := fmt.Appendln(nil, v.Opened)
	for n, box := range v.Boxes.All() {
		text = fmt.Appendln(text, n, box)
	}
	return text, nil
}

func newVaultModel() *oarlock.Model[*vault, int, string] {
	m := oarlock.NewModel(&vault{}, (*vault).deposit)
	m.Query = (*vault).show
	return m
}

// A vaultRecording holds the lines that the release has derived, and what it did with the store.
type vaultRecording struct {
	Secret  string
	Tokens  map[string]string // by the client's name. The store's list revokes "thief".
	Stored  []string
	Results []string
}

// startVault also returns the server's real address.
func startVault(t *testing.T, dir, line string) (s bankServer, address string) {
	wrapper := struct{ oarlock.StateMachine }{newVaultModel().New()}
	s = startBank(t, dir, wrapper, func(o oarlock.Options) (*oarlock.Node, error) {
		address = o.Listener.Addr().String()
		o.Cluster, o.Address, o.Settings, o.Secret = "vault", "", tablesIn("memory"), oarlock.Secret(line)
		return oarlock.Run(t.Context(), o, oarlock.Member{ID: 1, Address: "localhost:1"})
	})
	return s, address
}

// depositAll returns the results of the numbers from first up to end.
func depositAll(s bankServer, first, end int) (results []string) {
	for n := first; n < end; n++ {
		result, err := s.Propose(s.ctx, newVaultModel().Encode(n))
		require.NoError(s.t, err)
		results = append(results, fmt.Sprintf("%q", result))
	}
	return results
}
