package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
)

// networkSetup is a shell script that creates two private network namespaces. Servers 1 and 3 run in one, and server 2
// in the other. A packet that exceeds the receiver's MTU is dropped silently, as by a router that sends no ICMP errors.
const networkSetup = `set -e
unshare -n sleep 1000 & other=$! all=$!
on_two() { nsenter -t $other -n "$@"; }
trap 'kill $all; wait' EXIT
until [ "$(readlink /proc/$other/ns/net)" != "$(readlink /proc/$$/ns/net)" ]; do sleep 0.1; done
ip link add va type veth peer name vb
ip link set vb netns $other
ip link set lo up;        ip link set va gso_max_segs 1 up;        ip addr add 10.77.0.1/24 dev va
on_two ip link set lo up; on_two ip link set vb gso_max_segs 1 up; on_two ip addr add 10.77.0.2/24 dev vb
`

// networkServers is a shell script that starts the servers in those namespaces. Its function `waits TEXT...` keeps
// writing until the status contains every TEXT. Its function `well` waits until the NOTE column is empty.
const networkServers = `
"$OARLOCK" node "$CONFIG" 1 & all="$! $all"
"$OARLOCK" node "$CONFIG" 3 & all="$! $all"
nsenter -t $other -n "$OARLOCK" node "$CONFIG" 2 & all="$! $all"
until "$OARLOCK" status "$CONFIG" >/dev/null 2>&1; do sleep 0.2; done
large=$(head -c 50000 /dev/zero | tr '\0' x)
writes() { "$OARLOCK" kv put --config "$CONFIG" key "$large"; "$OARLOCK" status "$CONFIG" >"$STATUS" || true; }
waits() { for text in "$@"; do until writes && grep -q "$text" "$STATUS"; do sleep 0.5; done; done; }
well() { until writes && awk '/^$/ { exit } /^[123] / && NF == 11 { n++ } END { exit n != 3 }' "$STATUS"; do sleep 0.5; done; }
well
until "$OARLOCK" leader transfer "$CONFIG" 1; do sleep 0.5; done
`

// networkFaults holds one script for each fault. The script causes the fault, waits for the status to report it, and
// repairs it.
var networkFaults = map[string]string{
	"large packets vanish": `
on_two ip link set vb mtu 1000
on_two ip route replace 10.77.0.0/24 dev vb src 10.77.0.2 advmss 1460
waits "^1 .*heartbeats to server 2 arrive, but" "^2 .*heartbeats from server 1 arrive, but its entries do not"
on_two ip link set vb mtu 1500
well
echo "seen and gone"
`,
	"one direction is cut": `
ip neigh replace 10.77.0.2 lladdr 02:00:00:00:00:99 dev va nud permanent # what is sent there arrives nowhere
waits "^1 .*no connection with server 2 at 10.77.0.2:"
ip neigh del 10.77.0.2 dev va
well
echo "seen and gone"
`,
}

// inOwnNetwork returns a command that runs a shell script in private network namespaces. The test is skipped if the
// system does not allow that.
func inOwnNetwork(t *testing.T, script string) []string {
	t.Helper()
	for _, tool := range []string{"unshare", "nsenter", "ip"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("a network of its own needs %s, which is not here: %v", tool, err)
		}
	}
	if out, err := exec.Command("unshare", "-Urnm", "sh", "-c", networkSetup).CombinedOutput(); err != nil {
		t.Skipf("this system does not let a process have a network of its own: %v: %s", err, out)
	}
	return []string{"unshare", "-Urnm", "sh", "-c", networkSetup + script}
}

func TestStatusReportsNetworkFaults(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	for name, fault := range networkFaults {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			script := inOwnNetwork(t, networkServers+fault)
			c := newTestCluster(t, 3, func(c *config.Config) {
				c.Insecure = true // the network is private to this test
				for k := range c.Members {
					c.Members[k].Address = []string{"10.77.0.1:7001", "10.77.0.2:7002", "10.77.0.1:7003"}[k]
				}
			})
			oarlock(t, "init", c.path).succeeds(t)
			env := []string{"OARLOCK=" + binary, "CONFIG=" + c.path, "STATUS=" + t.TempDir() + "/status"}
			e := runToEnd(t, env, script[0], script[1:]...)
			require.Zero(t, e.code, "%s%s", e.stdout, e.stderr)
			require.Contains(t, e.stdout, "seen and gone")
		})
	}
}

// slowMachines is a shell script that runs two servers with syncs of 300 ms, over a link of 2 Mbit/s. It imports the file
// $VALUES, and prints the terms and the bytes that have crossed the link.
//
// On a disk, the log syncs as part of each write. On tmpfs it calls fdatasync, which strace can delay.
const slowMachines = `
mount -t tmpfs tmpfs "$DATA"
"$OARLOCK" init "$CONFIG" >&2
slowly="strace -D -f --seccomp-bpf -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=300ms"
$slowly "$OARLOCK" node "$CONFIG" 1 >&2 & all="$! $all"
nsenter -t $other -n $slowly "$OARLOCK" node "$CONFIG" 2 >&2 & all="$! $all"
until "$OARLOCK" leader transfer "$CONFIG" 1 >&2; do sleep 0.5; done
terms() { "$OARLOCK" status "$CONFIG" --json | grep -o '"term": *[0-9]*' | grep -o '[0-9]*' | sort -n | tail -1; }
"$OARLOCK" kv put --config "$CONFIG" key value --timeout 1m >&2
before=$(terms)
` + narrowLink + `
"$OARLOCK" kv import --config "$CONFIG" "$VALUES" --timeout 1m >&2
echo $before $(terms) $(tc -s qdisc show dev va | awk '$1 == "Sent" { print $2 }')
`

const narrowLink = "tc qdisc add dev va root tbf rate 2mbit burst 16k latency 400ms"

// The simulated links and disks of other tests are a model. This test checks their rules with the kernel's TCP.
func TestSlowMachinesKeepTheirLeaderAndSendEntriesOnce(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	probe := inOwnNetwork(t, narrowLink+"\nstrace -f --seccomp-bpf -o /dev/null -e trace=fsync true")
	if out, err := exec.Command(probe[0], probe[1:]...).CombinedOutput(); err != nil {
		t.Skipf("slow machines need tc with tbf, and strace: %v: %s", err, out)
	}
	data := t.TempDir()
	c := newTestCluster(t, 2, func(c *config.Config) {
		c.Insecure = true // the network is private to this test
		c.Timing = config.Default().Timing
		c.Members[0].Address, c.Members[1].Address = "10.77.0.1:7001", "10.77.0.2:7002"
		c.Members[0].Data, c.Members[1].Data = data+"/1", data+"/2"
	})
	const count, valueBytes = 3, 500_000
	var lines []byte
	for key := range count {
		lines = fmt.Appendf(lines, `{"key": "%d", "value": "%s"}`+"\n", key, strings.Repeat("x", valueBytes))
	}
	values := filepath.Join(t.TempDir(), "values.jsonl")
	require.NoError(t, os.WriteFile(values, lines, 0o600))
	script := inOwnNetwork(t, slowMachines)
	e := runToEnd(t, []string{"OARLOCK=" + binary, "CONFIG=" + c.path, "DATA=" + data, "VALUES=" + values}, script[0], script[1:]...)
	require.Zero(t, e.code, "%s%s", e.stdout, e.stderr)
	var termBefore, termAfter, sent int
	_, err := fmt.Sscan(e.stdout, &termBefore, &termAfter, &sent)
	require.NoError(t, err, "%s%s", e.stdout, e.stderr)
	require.Equal(t, termBefore, termAfter, "%s", e.stderr)
	require.Greater(t, sent, count*valueBytes)
	require.Less(t, sent, count*valueBytes*13/10)
}
