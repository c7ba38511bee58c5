package launch

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

var twoMembers = []raft.Member{{ID: 1, Address: "127.0.0.1:1"}, {ID: 2, Address: "127.0.0.1:2"}}

const someID = "5b1c0c1e-0000-4f0a-9d55-3a5a0f6b7c11"

func withFile(t *testing.T, dir, text string) Options {
	o := Options{Cluster: "shop", ID: 1, Dir: filepath.Join(dir, "data"), SettingsFile: filepath.Join(dir, "settings.toml")}
	require.NoError(t, os.WriteFile(o.SettingsFile, []byte(text), 0o600))
	return o
}

// choice is a value of a key, as a file writes it and as a program sets it.
type choice struct {
	literal string
	set     func(*Options)
}

// choices returns the values of each key. A file with relative paths is in dir.
func choices(dir string) map[string][]choice {
	all := make(map[string][]choice)
	add := func(key, literal string, set func(*Options)) { all[key] = append(all[key], choice{literal, set}) }
	for key, literals := range map[string][]string{
		"timing.close_timeout": {`"10s"`, `"1.5s"`}, "snapshots.keep_bytes": {`1000001`, `"1 GiB"`}, "log.repair": {"true", "false"},
		"metrics.listen": {`""`, `"719{id}"`}, "member.2.spare": {"true", "false"}, "member.1.priority": {"0", "7"},
		"rights.read": {`["c"]`, `["a", "b"]`}, "member.2.name": {`""`, `"two"`},
	} {
		for _, literal := range literals {
			add(key, literal, func(o *Options) { o.Settings[key] = strings.NewReplacer(`"`, "", "[", "", "]", "").Replace(literal) })
		}
	}
	for _, on := range []bool{true, false} {
		add("cluster.insecure", fmt.Sprint(on), func(o *Options) { o.Insecure = on })
		add("start.no_bootstrap", fmt.Sprint(on), func(o *Options) { o.NoBootstrap = on })
	}
	for _, name := range []string{"x", "y{id}"} {
		literal, path := `"`+name+`"`, filepath.Join(dir, name)
		add("cluster.name", literal, func(o *Options) { o.Cluster = name })
		add("start.from_backup", literal, func(o *Options) { o.InitialBackup = path })
		add("archive.directory", literal, func(o *Options) { o.Settings["archive.directory"] = path })
		add("tls.certificate", literal, func(o *Options) { o.TLS.Certificate = path })
		add("tls.key", literal, func(o *Options) { o.TLS.Key = path })
		add("tls.authorities", literal, func(o *Options) { o.TLS.Authorities = path })
	}
	for _, address := range []string{"", "0.0.0.0:3"} {
		add("member.1.listen", `"`+address+`"`, func(o *Options) { o.Listen = address })
		add("member.1.client_address", `"`+address+`"`, func(o *Options) { o.ClientAddress = address })
	}
	add("start.from_backup", `""`, func(o *Options) { o.InitialBackup = "" })
	add("member.1.replace_store", `""`, func(o *Options) { o.ReplaceDisk = false })
	add("member.1.replace_store", `"`+someID+`"`, func(o *Options) { o.ReplaceDisk = true })
	for key, literal := range map[string]string{
		"member.2.replace_store": `"` + someID + `"`, "member.2.data": `"elsewhere"`, "member.9.spare": "true",
		"member.1.founder": "false", "member.1.data": `"data"`, "member.2.address": `"127.0.0.1:2"`,
	} {
		add(key, literal, func(*Options) {})
	}
	return all
}

// outcome describes how a server would start, or is empty if it would not.
func outcome(t *testing.T, o Options) string {
	members, err := o.prepareList(twoMembers)
	require.NoError(t, err)
	c, err := o.listedConfig(members)
	if err != nil {
		return ""
	}
	var text strings.Builder
	require.NoError(t, c.Encode(&text))
	return fmt.Sprintln(text.String(), o.list.NoBootstrap, o.list.ReplaceDisk, o.list.Backup != nil, o.InitialBackup)
}

func TestSettingsFileHasTheEffectOfEditingTheProgram(t *testing.T) {
	random, dir := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), t.TempDir()
	all, started := choices(dir), 0
	for range 150 {
		program, edited := withFile(t, dir, ""), withFile(t, dir, "")
		program.Settings, edited.Settings, edited.SettingsFile = map[string]string{}, map[string]string{}, ""
		tables := make(map[string]string)
		for _, key := range slices.Sorted(maps.Keys(all)) {
			if c := all[key][random.IntN(len(all[key]))]; random.IntN(3) > 0 {
				c.set(&program)
				c.set(&edited)
			}
			if c := all[key][random.IntN(len(all[key]))]; random.IntN(2) > 0 {
				c.set(&edited)
				dot := strings.LastIndex(key, ".")
				tables[key[:dot]] += key[dot+1:] + " = " + c.literal + "\n"
			}
		}
		text := ""
		for _, table := range slices.Sorted(maps.Keys(tables)) {
			header := "[" + table + "]"
			if id, ok := strings.CutPrefix(table, "member."); ok {
				header = "[[member]]\nid = " + id
			}
			text += header + "\n" + tables[table]
		}
		withFile(t, dir, text)
		want := outcome(t, edited)
		require.Equal(t, want, outcome(t, program), "%+v\n%s", program, text)
		if want != "" {
			started++
		}
	}
	require.Greater(t, started, 25)
}

func TestRightsOfSettingsFileReplaceThoseOfTheProgram(t *testing.T) {
	read := func(text string) (*config.Config, error) {
		o := withFile(t, t.TempDir(), text)
		o.TLS = config.TLS{Certificate: "c", Key: "k", Authorities: "a"}
		o.Settings = map[string]string{"rights.admin": "old", "rights.feed": "old"}
		return ConfigOfRun(o, twoMembers...)
	}
	for text, want := range map[string]config.Rights{
		"# only a comment": {Admin: []string{"old"}, Feed: []string{"old"}},
		"\ufeff[rights]\r\nread = ['new']\r\nfeed = []\r\n": {Read: []string{"new"}, Feed: []string{}},
		"rights.read = ['new']":                             {Read: []string{"new"}},
	} {
		c, err := read(text)
		require.NoError(t, err)
		require.Equal(t, want, c.Rights)
	}
	for _, text := range []string{"rights.read = []", "[rights]\n# read = ['gone']"} {
		_, err := read(text)
		require.ErrorContains(t, err, "rights: lists no client")
	}
}

func TestMistakeInSettingsFileIsReportedWithItsLine(t *testing.T) {
	const own = "[[member]]\nid = 1\n"
	for text, want := range map[string]string{
		"[start]\nno_botstrap = true":                             `:2: start.no_botstrap: unknown key.*start.no_bootstrap`,
		"[start]\nno_bootstrap = 'true'":                          `:2: start.no_bootstrap: must be written as true or false`,
		"[start]\nuntil = 5":                                      `:2: start.until: needs a backup`,
		"[start]\nuntil = 2026-01-31 14:05:00+01:00":              `:2: start.until: needs a backup`,
		"[start]\nuntil = '10m ago'":                              `:2: start.until: is neither`,
		"[start]\nuntil = 0":                                      `:2: start.until: is neither`,
		"[start]\nfrom_backup = 's3://b'":                         `:2: start.from_backup: must be a file`,
		"[archive]\ndirectory = 's3://b'":                         `:2: archive.directory: .*only to a directory`,
		"[rights]\nread = ['a']":                                  `:2: rights.read: needs TLS`,
		"[pod]\nvolume = '/v'":                                    `:2: pod.volume: .*not a pod`,
		"[cluster]\nname = ''":                                    `:2: cluster.name: is empty`,
		"[cluster]\nname = 'a'\nid = '" + someID + "'":            `:2: cluster.name: names another cluster`,
		"[[member]]\nid = 2\naddress = '127.0.0.1:3'":             `:3: member.2.address: .*the program has "127.0.0.1:2"`,
		own + "data = '../1'":                                     `:3: member.1.data: .*remove the key`,
		own + "replace_store = true":                              `:3: member.replace_store: must be written as a string`,
		own + "replace_store = '" + raft.StoreID{}.String() + "'": `:3: member.1.replace_store: is not the id of a store`,
	} {
		_, err := ConfigOfRun(withFile(t, t.TempDir(), text), twoMembers...)
		require.Error(t, err, text)
		require.Regexp(t, "settings.toml"+want, err.Error())
	}
	_, err := config.Parse("cluster.toml", []byte("[start]\nno_bootstrap = true"))
	require.ErrorContains(t, err, "only the settings file")
}
