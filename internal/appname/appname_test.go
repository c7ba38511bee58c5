package appname_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestKeyValueIsTheNameOfTheBuiltInStore(t *testing.T) {
	require.Equal(t, appname.KeyValue, appname.Of(kv.New()).Name)
}

func TestClaimsKeepTheirEncoding(t *testing.T) {
	p := appname.Program{Name: "new", Former: []string{"old"}}
	for encoded, record := range map[string]*appname.Record{
		"\x01\x03new\x03old\x00": nil, "\x02\x03new\x03old": {Name: "old"}, "\x02\x03new\x00": {}, "\x02\x03new": {Name: "new"},
	} {
		require.Equal(t, encoded, p.Claim(record).Encode())
		require.Equal(t, p.Claim(record), appname.DecodeClaim(encoded))
	}
	for _, unknown := range []string{"", "\x01", "\x01\x04new", "\x03\x03new"} {
		require.Zero(t, appname.DecodeClaim(unknown))
	}
}

func TestLongNamesFitAndStayDistinct(t *testing.T) {
	long := strings.Repeat("é", 500)
	a, b := appname.Program{Name: long + "a"}, appname.Program{Name: long + "b"}
	claim := appname.DecodeClaim(a.Claim(&appname.Record{Name: a.Name}).Encode())
	require.True(t, appname.Match(claim.Names, a.Claim(nil).Names))
	require.False(t, appname.Match(claim.Names, b.Claim(nil).Names))
	name, ok := a.RecordedBy(claim)
	require.True(t, ok)
	require.Equal(t, a.Name, name)
	require.ErrorContains(t, appname.Program{Former: make([]string, 9)}.Check(nil), "the maximum is 8")
}
