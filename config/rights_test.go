package config

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestClientRightsFollowItsCertificate(t *testing.T) {
	t.Parallel()
	c := newTestConfig(t, 1)
	c.Log.Kind = LogMemory
	c.Members[0].ClientAddress = testcluster.Address(t)
	ca := testcluster.NewAuthority(t)
	c.TLS = ca.Issue("1", ServerURI(c.Cluster))
	require.NoError(t, c.Set("rights.read", "app:reader"))
	require.NoError(t, c.Set("rights.write", "app:writer, app:other"))
	require.NoError(t, c.Set("rights.admin", "app:ops"))
	require.NoError(t, c.Validate())
	startCluster(t, c)
	ctx := testcluster.Context(t)
	for _, who := range []struct {
		uri                     string
		read, write, administer bool
	}{
		{"app:writer", true, true, false},
		{"app:reader", true, false, false},
		{"app:stranger", false, false, false},
		{"app:ops", true, true, true},
		{ServerURI(c.Cluster), true, true, true},
	} {
		dial, err := ClientDial(ca.Issue("client", who.uri))
		require.NoError(t, err)
		cl, err := client.New(client.Options{Addresses: c.ClientAddresses(), Dial: dial})
		require.NoError(t, err)
		check := func(may bool, right string, err error) {
			t.Helper()
			if may {
				require.NoError(t, err, who.uri)
				return
			}
			require.ErrorIs(t, err, client.ErrDenied, who.uri)
			require.ErrorContains(t, err, "needs the right to "+right)
			require.ErrorContains(t, err, who.uri)
		}
		_, err = cl.Propose(ctx, kv.Put([]byte("k"), []byte("v")))
		check(who.write, "write", err)
		_, err = cl.Query(ctx, kv.Get([]byte("k")))
		check(who.read, "read", err)
		_, err = cl.TakeSnapshot(ctx, c.Members[0].ClientAddress)
		check(who.administer, "administer", err)
		require.NoError(t, cl.Close())
	}
}

// Each server has another value of rights.feed; the last one is random.
func TestFeedIsShownOnlyToClientsWithItsRight(t *testing.T) {
	t.Parallel()
	seed := testcluster.Seed(t)
	random, ca := rand.New(rand.NewPCG(seed, 0)), testcluster.NewAuthority(t)
	names := []string{"app:reader", "app:writer", "app:unlisted", "app:ops"}
	some := slices.DeleteFunc(slices.Clone(names), func(string) bool { return random.IntN(2) == 0 })
	for _, listed := range [][]string{nil, {}, {"*"}, {"app:unlisted"}, some} {
		c := newTestConfig(t, 1)
		c.Log.Kind, c.Members[0].ClientAddress = LogMemory, testcluster.Address(t)
		c.TLS = ca.Issue("1", ServerURI(c.Cluster))
		c.Rights = Rights{Read: names[:1], Write: names[1:2], Admin: names[3:]}
		if listed != nil {
			require.NoError(t, c.Set("rights.feed", strings.Join(listed, ",")))
		}
		require.NoError(t, c.Validate())
		startCluster(t, c)
		for _, name := range names {
			mayRead := name != "app:unlisted" || slices.Contains(listed, name)
			mayFeed := name == "app:ops" || slices.Contains(listed, name) || mayRead && slices.Contains(listed, "*")
			what := fmt.Sprintf("%s with feed = %#v", name, listed)
			dial, err := ClientDial(ca.Issue("client", name))
			require.NoError(t, err)
			cl, err := client.New(client.Options{Addresses: c.ClientAddresses(), Dial: dial})
			require.NoError(t, err)
			check := func(may bool, err error) {
				t.Helper()
				if may {
					require.NoError(t, err, what)
				} else {
					require.ErrorIs(t, err, client.ErrDenied, what)
				}
			}
			_, err = cl.Query(t.Context(), kv.Get([]byte("k")))
			check(mayRead, err)
			for _, o := range []feed.Options{{}, {Snapshot: true}} {
				reader := cl.OpenFeed(feed.Now, o)
				_, err = reader.Next(t.Context())
				reader.Close()
				check(mayFeed, err)
			}
			if status, err := cl.Status(t.Context()); mayRead {
				require.NoError(t, err, what)
				require.Empty(t, status.Troubles, what)
				require.Empty(t, status.Notes, what)
			}
			require.NoError(t, cl.Close())
		}
	}
}

func TestFeedListKeepsItsMeaningInFilesAndAsText(t *testing.T) {
	const secure = threeMemberFile + "\n[tls]\ncertificate = \"c\"\nkey = \"k\"\nauthorities = \"a\"\n[rights]\nread = [\"one\"]\n"
	for line, want := range map[string]struct {
		list []string
		text string
	}{
		"":                      {nil, ""},
		`feed = ["*"]`:          {[]string{"*"}, "*"},
		`feed = []`:             {[]string{}, ""},
		`feed = ["one", "two"]`: {[]string{"one", "two"}, "one, two"},
	} {
		c, err := Parse("c.toml", []byte(secure+line))
		require.NoError(t, err, line)
		var written strings.Builder
		require.NoError(t, c.Clone().Encode(&written))
		again, err := Parse("c.toml", []byte(written.String()))
		require.NoError(t, err, line)
		require.Equal(t, want.list, again.Rights.Feed, line)
		text, err := again.Value("rights.feed")
		require.NoError(t, err)
		require.Equal(t, want.text, text, line)
	}
	err := startRefusal(t, "c.toml", threeMemberFile+"\n[rights]\nfeed = ['one']")
	require.ErrorContains(t, err, "rights.feed: needs TLS")
}

func TestRightsThatListNobodyAreRefused(t *testing.T) {
	const secure = threeMemberFile + "\n[tls]\ncertificate = 'c'\nkey = 'k'\nauthorities = 'a'\n"
	for _, rest := range []string{"", "read = []", "write = []\nadmin = []", "feed = []", "feed = ['*']", "# read = ['gone']\n# write = []\n# admin = []"} {
		_, err := Parse("c.toml", []byte(secure+"[rights]\n"+rest))
		require.ErrorContains(t, err, "rights: lists no client", rest)
	}
	open, err := Parse("c.toml", []byte(secure))
	require.NoError(t, err)
	require.NotContains(t, open.sharedSettings(), "rights.feed", "the key has no effect")
	var written strings.Builder
	require.NoError(t, open.Encode(&written))
	_, err = Parse("c.toml", []byte(written.String()))
	require.NoError(t, err, "a generated file has the table, with comments only")
	require.NoError(t, open.Set("rights.admin", ""))
	require.ErrorContains(t, open.Clone().Validate(), "rights: lists no client")
}

func TestRightsListsRoundTrip(t *testing.T) {
	text := threeMemberFile + "\n[tls]\ncertificate = \"c\"\nkey = \"k\"\nauthorities = \"a\"\n[rights]\nread = [\n  \"one\", # a comment\n  \"CN two\",\n]\nadmin = []\n"
	c, err := Parse("c.toml", []byte(text))
	require.NoError(t, err)
	require.Equal(t, Rights{Read: []string{"one", "CN two"}, Admin: []string{}}, c.Rights)
	var written strings.Builder
	require.NoError(t, c.Encode(&written))
	again, err := Parse("c.toml", []byte(written.String()))
	require.NoError(t, err)
	require.Equal(t, Rights{Read: c.Rights.Read}, again.Rights)

	for wrong, message := range map[string]string{
		`read = "one"`:                        "c.toml:",
		`read = ["one", 2]`:                   `rights.read: must be written as a list of names without commas, like ["one", "two"]`,
		`read = ["one, two"]`:                 "without commas",
		`read = [""]`:                         "without commas",
		"read = [\"one\"]\nadmin = [\"one\"]": `rights.admin: "one" is already in rights.read: list each client once, under its highest permission`,
	} {
		_, err := Parse("c.toml", []byte(strings.Split(text, "read = [")[0]+wrong))
		require.ErrorContains(t, err, message, wrong)
	}
	err = startRefusal(t, "c.toml", threeMemberFile+"\n[rights]\nwrite = [\"one\"]\n")
	require.ErrorContains(t, err, "rights.write: needs TLS")
}
