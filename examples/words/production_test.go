package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster" //nolint:depguard // Ports must stay reserved while a server is down.
)

// The operator has the compiled program, one settings file, and the oarlock command with an address.
func TestOperatorTakesTheUnchangedReadmeProgramThroughItsLife(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: make test-all runs it")
	}
	t.Parallel()
	o := &operator{
		cluster: cluster{
			t: t, program: build(t, readmeProgram(t)), dir: t.TempDir(), addresses: freeAddresses(t, 6), servers: map[int]*serverProcess{},
		},
		command: filepath.Join(t.TempDir(), "oarlock"), metricsPort: testcluster.Ports(t, 1),
	}
	out, err := exec.Command("go", "build", "-o", o.command, "../../cmd/oarlock").CombinedOutput()
	require.NoError(t, err, "%s", out)

	o.startAsInTheReadme()
	o.secure()
	o.whileWriting(o.growToFive)
	o.whileWriting(o.replaceDeadMachine)
	o.whileWriting(o.replaceLostDisk)
	o.restoreAfterLostMajority()
}

func (o *operator) startAsInTheReadme() {
	for id := 1; id <= 3; id++ {
		o.servers[id] = start(o.t, o.dir, id, []string{o.program, "-members", o.list(1, 2, 3)})
	}
	o.requireVoters(1, 2, 3)
	o.writeOnEveryServer()
}

func (o *operator) secure() {
	o.run("certs", "tls", "--cluster", "words", "--members", o.list(1, 2, 3), "--client", "operator", "--client", "dashboard")
	require.NoError(o.t, os.Mkdir(filepath.Join(o.dir, "archive"), 0o700))
	o.writeSettings(noBootstrap)
	o.kill(1, 2, 3)
	o.startListed(o.list(1, 2, 3), 1, 2, 3)
	o.writeOnEveryServer()

	_, err := o.try("status", o.addresses[0])
	require.ErrorContains(o.t, err, "TLS")
	o.client = "dashboard"
	o.requireVoters(1, 2, 3)
	_, err = o.try("member", "remove", "-c", o.addresses[0], "3")
	require.ErrorContains(o.t, err, "admin")
	o.client = "operator"

	o.kill(3)
	forgetful := start(o.t, o.dir, 3, []string{o.program, "-members", o.list(1, 2, 3)})
	o.requireRefusal(forgetful, "settings file")
	o.startListed(o.list(1, 2, 3), 3)
	o.requireVoters(1, 2, 3)
}

func (o *operator) growToFive() {
	o.run("certs", "tls", "--cluster", "words", "--members", o.list(4, 5, 6))
	o.startListed(o.list(1, 2, 3, 4, 5), 4)
	o.startListed(o.list(5), 5)
	o.awaitWaiting(4, 5)
	o.run("member", "add", "-c", o.addresses[0], o.list(4), o.list(5))
	o.requireVoters(1, 2, 3, 4, 5)
}

func (o *operator) replaceDeadMachine() {
	o.destroy(3)
	o.startListed(o.list(1, 2, 4, 5, 6), 6)
	o.awaitWaiting(6)
	o.run("member", "add", "-c", o.addresses[0], o.list(6), "remove", "3")
	o.requireVoters(1, 2, 4, 5, 6)
}

func (o *operator) replaceLostDisk() {
	const advice = `replace_store = "[0-9a-f-]{36}"`
	o.destroy(2)
	o.startListed(o.list(1, 2, 3), 2) // It still has its first list.
	line := o.requireRefusal(o.servers[2], advice)
	o.writeSettings(noBootstrap + "[[member]]\nid = 2\n" + line)
	o.startListed(o.list(1, 2, 3), 2)
	o.requireVoters(1, 2, 4, 5, 6)

	// The line stays in the file, and the new disk is not mounted at the next start.
	o.kill(2)
	require.NoError(o.t, os.Rename(o.data(2), o.data(2)+".unmounted"))
	o.startListed(o.list(1, 2, 3), 2)
	require.NotEqual(o.t, line, o.requireRefusal(o.servers[2], advice))
	require.NoError(o.t, os.Rename(o.data(2)+".unmounted", o.data(2)))
	o.startListed(o.list(1, 2, 3), 2)
	o.requireVoters(1, 2, 4, 5, 6)
}

func (o *operator) restoreAfterLostMajority() {
	archive := o.awaitArchive()
	o.destroy(1, 2, 4)
	testcluster.Wait(o.t, "a remaining leader has stepped down", func() bool {
		_, err := o.try("status", o.addresses[4])
		return err != nil
	})

	o.destroy(5, 6)
	o.run("certs", "tls", "--cluster", "words-2", "--members", o.list(1, 2, 3), "--client", "operator", "--renew")
	o.writeSettings(fmt.Sprintf("[cluster]\nname = \"words-2\"\n[start]\nfrom_backup = %q\n", archive))
	o.startListed(o.list(1, 2, 3), 1, 2, 3)
	o.writeOnEveryServer()
	o.requireVoters(1, 2, 3)
	o.destroy(1)
	o.writeOnEveryServer()
}

// operator runs a cluster from outside. The cluster's count is the ledger of acknowledged writes.
type operator struct {
	cluster
	command     string
	client      string // the name in the certificate that commands use; empty without TLS
	metricsPort int
}

const noBootstrap = "[start]\nno_bootstrap = true\n"

func (o *operator) writeSettings(more string) {
	text := fmt.Sprintf(`[tls]
certificate = "tls/server-{id}.crt"
key = "tls/server-{id}.key"
authorities = "tls/ca.crt"
[rights]
read = ["dashboard"]
admin = ["operator"]
[metrics]
listen = "127.0.0.{id}:%d"
[archive]
directory = "archive/{cluster}"
%s
`, o.metricsPort, more)
	require.NoError(o.t, os.WriteFile(filepath.Join(o.dir, "settings.toml"), []byte(text), 0o600))
}

func (o *operator) list(ids ...int) string {
	var members []string
	for _, id := range ids {
		members = append(members, fmt.Sprint(id, "@", o.addresses[id-1]))
	}
	return strings.Join(members, ",")
}

func (o *operator) startListed(list string, ids ...int) {
	for _, id := range ids {
		o.servers[id] = start(o.t, o.dir, id, []string{o.program, "-members", list, "-settings", "settings.toml"})
	}
}

func (o *operator) awaitWaiting(ids ...int) {
	for _, id := range ids {
		o.servers[id].awaitLog(o.t, "member add")
	}
}

func (o *operator) destroy(ids ...int) {
	o.kill(ids...)
	for _, id := range ids {
		require.NoError(o.t, os.RemoveAll(o.data(id)))
	}
}

// requireRefusal waits until a server has failed, and returns the last match of the pattern in its log.
func (o *operator) requireRefusal(s *serverProcess, pattern string) string {
	select {
	case <-s.out:
	case <-time.After(timeout):
		require.Fail(o.t, "the server still runs")
	}
	exit, err := s.process.Wait()
	require.NoError(o.t, err)
	require.Equal(o.t, 1, exit.ExitCode())
	var matches []string
	testcluster.Wait(o.t, "the log has "+pattern, func() bool {
		matches = regexp.MustCompile(pattern).FindAllString(s.logged(), -1)
		return len(matches) > 0
	})
	return matches[len(matches)-1]
}

// try runs the oarlock command, and returns its standard output.
func (o *operator) try(arguments ...string) ([]byte, error) {
	c := exec.CommandContext(testcluster.Context(o.t), o.command, arguments...)
	var messages strings.Builder
	c.Dir, c.Env, c.Stderr = o.dir, []string{}, &messages
	if files := "tls/client-" + o.client; o.client != "" {
		c.Env = []string{"OARLOCK_TLS_CERTIFICATE=" + files + ".crt", "OARLOCK_TLS_KEY=" + files + ".key", "OARLOCK_TLS_AUTHORITIES=tls/ca.crt"}
	}
	out, err := c.Output()
	if err != nil {
		return nil, fmt.Errorf("oarlock %v: %w\n%s%s", arguments, err, out, &messages)
	}
	return out, nil
}

func (o *operator) run(arguments ...string) []byte {
	out, err := o.try(arguments...)
	require.NoError(o.t, err)
	return out
}

// requireVoters waits until exactly these servers vote, and are ready.
func (o *operator) requireVoters(ids ...int) {
	testcluster.Retry(o.t, "the voters", func() error {
		o.run("member", "wait", o.addresses[0], "--timeout", timeout.String())
		table := string(o.run("member", "list", o.addresses[0]))
		var voters []int
		for _, row := range regexp.MustCompile(`(?m)^(\d) +voter +127`).FindAllStringSubmatch(table, -1) {
			voters = append(voters, int(row[1][0]-'0'))
		}
		if !slices.Equal(voters, ids) {
			return fmt.Errorf("want the voters %v:\n%s", ids, table)
		}
		return nil
	})
}

// whileWriting runs a step while server 1 writes, and then checks the count on every server.
func (o *operator) whileWriting(step func()) {
	server, stop, done := o.servers[1], make(chan struct{}), make(chan error, 1)
	go func() { done <- o.writeUntil(server, stop) }()
	step()
	close(stop)
	require.NoError(o.t, <-done)
	o.writeOnEveryServer()
}

func (o *operator) writeUntil(server *serverProcess, stop <-chan struct{}) error {
	for pace := time.Tick(10 * time.Millisecond); ; {
		select {
		case <-stop:
			return nil
		case <-pace:
		}
		if _, err := fmt.Fprintln(server.in, "hello"); err != nil {
			return err
		}
		o.count++
		select {
		case answer := <-server.out:
			if answer != fmt.Sprint(o.count, " <nil>") {
				return fmt.Errorf("write %d has the answer %q", o.count, answer)
			}
		case <-time.After(timeout):
			return fmt.Errorf("write %d has no answer", o.count)
		}
	}
}

// commitIndex reads a server's commit index from its metrics.
func (o *operator) commitIndex(id int) float64 {
	response, err := http.Get(fmt.Sprintf("http://127.0.0.%d:%d/metrics", id, o.metricsPort))
	require.NoError(o.t, err)
	page, err := io.ReadAll(response.Body)
	require.NoError(o.t, err)
	require.NoError(o.t, response.Body.Close())
	match := regexp.MustCompile(`(?m)^oarlock_commit_index\S* (\S+)$`).FindSubmatch(page)
	require.NotNil(o.t, match, "%s", page)
	index, err := strconv.ParseFloat(string(match[1]), 64)
	require.NoError(o.t, err)
	return index
}

// awaitArchive waits until the archive has every acknowledged write, and returns its directory.
func (o *operator) awaitArchive() string {
	var committed float64
	for id := range o.servers {
		committed = max(committed, o.commitIndex(id))
	}
	archives, err := filepath.Glob(filepath.Join(o.dir, "archive", "*"))
	require.NoError(o.t, err)
	require.Len(o.t, archives, 1)
	testcluster.Retry(o.t, "the archive", func() error {
		out, err := o.try("backup", "--info", archives[0], "--json")
		if err != nil {
			return err
		}
		var info struct{ Groups []struct{ Last float64 } }
		require.NoError(o.t, json.Unmarshal(out, &info))
		if info.Groups[0].Last < committed {
			return fmt.Errorf("it lacks entry %v: %s", committed, out)
		}
		return nil
	})
	return archives[0]
}
