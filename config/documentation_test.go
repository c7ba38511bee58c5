package config

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "write docs/reference/settings.md anew")

const documentationPath = "../docs/reference/settings.md"

var tableDocs = map[string]string{
	"cluster": "",
	"timing": "Servers raise the election timeout while [disks or links are too slow](../operate/deployment.md#machines-and-networks) for it.\n" +
		"Set the heartbeat interval to a fifth of the election timeout.",
	"log":       "",
	"logging":   "",
	"metrics":   "Anyone who can connect to the port can read the cluster's addresses, errors and metrics, but not its data.",
	"snapshots": "",
	"archive":   "`oarlock archive` also uses these keys, except `directory`, unless its flags override them.",
	"limits": "A new cluster takes these settings from the initial member with the lowest id. To raise a limit later, set it on every\n" +
		"server, and restart them one at a time. It takes effect when all members have it, unless upgrades are\n" +
		"[held](../build/releases.md). Until then, `oarlock status` says what it waits for.\n\n" +
		"A limit cannot be lowered. Without its key, a server uses the cluster's value. Keep the key if you use shards, because a new\n" +
		"shard begins with the settings of its servers.",
	"sizes": "These settings limit the sizes of messages and queues. When a queue is full, the server refuses new requests as *busy*;\n" +
		"it never drops a request that it has accepted. Some limits apply per Raft group; most applications have only one group.\n\n" +
		"The limits must satisfy `command_bytes_max` < `block_bytes_max` < `frame_bytes_max` <= `inflight_bytes_max` <=\n" +
		"`uncommitted_bytes_max`. Blocks and frames need a little extra room for headers.",
	"tls": "Set either all three keys or none. See [secrets and certificates](../operate/secrets.md).",
	"rights": "These lists [grant access](../operate/secrets.md#limit-what-clients-may-do) to clients by the names of their tokens or\n" +
		"certificates. Without this table, the kind of the credential decides. With it, a client that is not listed can do nothing.\n" +
		"`\"*\"` matches all clients. The secret and the servers' certificates always have full access.\n\n" +
		"A name must match one of a certificate's subject alternative names in full. The common name counts only if there are none.\n" +
		"`openssl x509 -in FILE -noout -subject -ext subjectAltName` shows the names.",
	"pod": "This table replaces the `[[member]]` tables for servers that [run as pods](../operate/kubernetes.md). The pod NAME-0 runs server 1,\n" +
		"and so on. The name is `OARLOCK_NAME`, or else the host name. `OARLOCK_METRICS` overrides `metrics.listen`. Without TLS,\n" +
		"`cluster.id` is optional: the first pod generates it, and the others ask for it.",
	"member": "A configuration file has one such table for each server. In a settings file, a table needs only `id` and the\n" +
		"keys that you want to set.",
}

const sharedSettingsDoc = "\n" +
	"## Shared settings\n" +
	"\n" +
	"Give all servers the same `[timing]`, `[checks]`, `[limits]`, `[sizes]`, `[rights]`, `cluster.shards_follow_voters` and\n" +
	"`[archive]`, except for `archive.directory`. If a server differs from the leader, `oarlock status` shows a note, or for\n" +
	"`[rights]` a problem.\n"

// settingsFileDoc describes the keys that are not in the table of keys.
const settingsFileDoc = "\n" +
	"## Only in a settings file\n" +
	"\n" +
	"A settings file takes all tables below except `[pod]`, and these keys:\n" +
	"\n" +
	"| Key | Meaning |\n" +
	"|---|---|\n" +
	"| `cluster.name` | the cluster's name |\n" +
	"| `start.no_bootstrap` | `true` [forbids a new cluster](../operate/running.md#bootstrap-a-cluster-once) |\n" +
	"| `start.from_backup` | the backup file or the archive's directory that a new cluster [starts from](../failures/get-data-back.md#restore-under-a-new-name) |\n" +
	"| `start.until` | the state to restore: a log index, or a time with a zone, such as `\"2026-01-31T14:05:00Z\"` |\n" +
	"| `start.partial` | `true` accepts a backup that lacks shards or other groups. **Their data is not restored** |\n" +
	"| `replace_store` in a `[[member]]` | the id of that server's [lost store](../failures/get-data-back.md#replace-the-lost-disk) |\n" +
	"\n" +
	"- Each key wins over the program's option, and the log names the keys. `[rights]` replaces all of the program's rights.\n" +
	"- The file cannot change the list or the data directory: a different `address` or `data` is refused. Unlisted members\n" +
	"    and the key `founder` are ignored.\n" +
	"- A server that has run with a settings file refuses to start without one. An empty file is enough. To change to another\n" +
	"    way of starting, delete `needs-settings` in the data directory.\n"

// renderDocumentation writes docs/reference/settings.md from the table of keys.
func renderDocumentation() string {
	var b strings.Builder
	b.WriteString(`# Settings

A server takes these settings from its [settings file](../operate/running.md#the-settings-file), which is in TOML. The
[other ways to start](starting.md) take the same keys from a program's options or from a configuration file. A file may
have 1 MiB and 1,000 members. An unknown key is an error.

Write a size as ` + "`\"64 MiB\"`" + ` or as a number of bytes, and a duration as ` + "`\"300ms\"`, `\"12h\"` or `\"7d\"`" + `.

This page is generated from the table of keys in package ` + "`config`" + `: ` + "`go test ./config -run Documentation -update`" + `.
`)
	b.WriteString(sharedSettingsDoc + settingsFileDoc)
	table := ""
	for _, key := range Keys() {
		name, bare, _ := strings.Cut(key.Name, ".")
		if name != table {
			table = name
			heading := "[" + name + "]"
			if name == "member" {
				heading = "[[member]]"
			}
			fmt.Fprintf(&b, "\n## `%s`\n\n", heading)
			if tableDocs[name] != "" {
				b.WriteString(tableDocs[name] + "\n\n")
			}
			b.WriteString("| Key | Kind | Default | Meaning |\n|---|---|---|---|\n")
		}
		value := ""
		if key.Default != "" {
			value = "`" + tomlLiteral(key.Kind, key.Default) + "`"
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", bare, key.Kind, value, key.Doc)
	}
	return b.String()
}

func TestDocumentationListsEveryKeyWithItsDefault(t *testing.T) {
	if *update {
		require.NoError(t, os.WriteFile(documentationPath, []byte(renderDocumentation()), 0o644))
	}
	content, err := os.ReadFile(documentationPath)
	require.NoError(t, err)
	require.Equal(t, renderDocumentation(), string(content), "go test ./config -run Documentation -update")
	for _, key := range Keys() {
		require.NotEmpty(t, key.Doc, key.Name)
	}
}
