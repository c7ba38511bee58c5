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
	"timing": "Servers raise the election timeout while [disks or links are too slow](../operate/machines.md) for it.\n" +
		"Set the heartbeat interval to a fifth of the election timeout.",
	"log":     "",
	"logging": "",
	"metrics": "**Anyone who can connect to the port can read the cluster's addresses, errors and metrics,**\n" +
		"but not its data.",
	"snapshots": "",
	"archive":   "`oarlock archive` also uses these keys, except `directory`, unless its flags override them.",
	"limits": "**Changing these settings has no effect on an existing cluster.** All servers must apply the same limits, so the values\n" +
		"are fixed at bootstrap. They are taken from the initial member with the lowest id.",
	"sizes": "These settings limit the sizes of messages and queues. When a queue is full, the server refuses new requests as *busy*;\n" +
		"it never drops a request that it has accepted. Some limits apply per Raft group; most applications have only one group.\n\n" +
		"The limits must satisfy `command_bytes_max` < `block_bytes_max` < `frame_bytes_max` <= `inflight_bytes_max` <=\n" +
		"`uncommitted_bytes_max`. Blocks and frames need a little extra room for headers.",
	"tls": "Set either all three keys or none. Without certificates or a [secret](../operate/tls.md), a server refuses to start if any\n" +
		"member listens on a non-loopback address, unless `cluster.insecure = true`.\n\n" +
		"With a list of members, one port serves servers and clients. Servers that start in another way\n" +
		"[need a `client_address`](starting.md#tls-with-a-file).\n\n" +
		"[TLS](../operate/tls.md) describes how to create, renew and revoke certificates.",
	"rights": "These lists grant access to clients by the names of their tokens or certificates. **Without this table, every client has\n" +
		"full access.** With it, a client that is not listed can connect but do nothing else. `\"*\"` matches all clients.\n" +
		"A table that lists nobody is refused.\n\n" +
		"A token has the name that was given to `oarlock secret --client NAME`. The secret itself always has full access.\n\n" +
		"With certificates, a listed name must match one of the subject alternative names (`DNS`, `URI`, `email`, `IP`) in full. The\n" +
		"common name is used only if the certificate has no such names. Server certificates always have full access.\n\n" +
		"`openssl x509 -in FILE -noout -subject -ext subjectAltName` shows the names of a certificate.\n\n" +
		"Each server enforces its own copy, so [change the rights on all](../operate/tls.md#limit-what-clients-may-do).",
	"pod": "This table replaces the `[[member]]` tables for servers that [run as pods](../operate/kubernetes.md). The pod NAME-0 runs server 1,\n" +
		"and so on. The name is `OARLOCK_NAME`, or else the host name. `OARLOCK_METRICS` overrides `metrics.listen`. Without TLS,\n" +
		"`cluster.id` is optional: the first pod generates it, and the others ask for it.",
	"member": "A configuration file has one such table for each server. In a settings file, a table needs only `id` and the\n" +
		"keys that you want to set.",
}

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
	"| `start.from_backup` | the backup file or the archive's directory that a new cluster [starts from](backups.md#restore-under-a-new-name) |\n" +
	"| `start.until` | the state to restore: a log index, or a time with a zone, such as `\"2026-01-31T14:05:00Z\"` |\n" +
	"| `start.partial` | `true` accepts a backup that lacks shards or other groups. **Their data is not restored** |\n" +
	"| `replace_store` in a `[[member]]` | the id of that server's [lost store](../failures/lost-disk.md#replace-the-lost-disk) |\n" +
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
[other ways to start](starting.md) take the same keys from a program's options or from a configuration file. A file is
UTF-8, or UTF-16 with a byte-order mark. It may have 1 MiB, and 20,000 keys and tables. A key with its tables may have 1,024 bytes.

| Value | Notation |
|---|---|
| size | an integer with a binary unit, such as ` + "`\"64 MiB\"`" + `; a number without a unit is in bytes |
| duration | a number with a unit, such as ` + "`\"300ms\"`, `\"12h\"` or `\"7d\"`" + ` |

An unknown key causes an error that suggests the closest valid key. If two settings conflict, the error shows both,
with their values and line numbers. An error lists at most ten problems. A file may have 1 MiB and 1,000 members.

This page is generated from the table of keys in package ` + "`config`" + `: ` + "`go test ./config -run Documentation -update`" + `.
`)
	b.WriteString(settingsFileDoc)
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
