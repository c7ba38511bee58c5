package tables

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/statetext"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

func TestPrefixOfFixedSizeKeysIsHexadecimal(t *testing.T) {
	type state struct{ Orders oarlock.Table[[4]byte, int] }
	random, stored := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), map[string]bool{}
	machine := oarlock.ModelOf(new(state)).NewWith(func(s *state) {
		for range 300 {
			var key [4]byte
			for i := range key {
				key[i] = "\x00\x0f\x3f\x40CAU\xf0\xff"[random.IntN(9)]
			}
			s.Orders.Put(key, 1)
			stored[hex.EncodeToString(key[:])] = true
		}
	}).(apply.Reporter)
	page, err := machine.Rows(wire.RowsRequest{Table: "Orders"})
	require.NoError(t, err)
	table, err := statetext.NewTable(&page)
	require.NoError(t, err)
	check := func(word, digits string) {
		request := wire.RowsRequest{Table: "Orders", Limit: 1000}
		_, err := Selection{Prefix: &word}.Narrow(table, &request)
		require.NoError(t, err, word)
		page, err := machine.Rows(request)
		require.NoError(t, err)
		var got, want []string
		for _, key := range page.Keys {
			got = append(got, hex.EncodeToString(key))
		}
		for key := range stored {
			if strings.HasPrefix(key, digits) {
				want = append(want, key)
			}
		}
		require.ElementsMatch(t, want, got, word)
	}
	for key := range stored {
		digits := key[:1+random.IntN(len(key))]
		check(digits, digits)
		check(strings.ToUpper(digits[:1]+"-"+digits[1:]), digits)
		check(fmt.Sprintf(`{"hex": %q}`, key[:2]), key[:2])
	}
	check("U", "55")
	check(`{"text": "CA"}`, "4341")
	check(`{"hex": "4341", "text": "CA"}`, "4341")
	for _, tooLong := range []string{"001122334", "hello"} {
		_, err = Selection{Prefix: &tooLong}.Narrow(table, new(wire.RowsRequest))
		require.ErrorContains(t, err, "is not the beginning of 4 bytes in hexadecimal")
	}
}
