package main

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
)

// pod is a server that deploy/container/start.sh runs on a volume of its own.
type pod struct {
	volume, address, metrics, log string
	process                       *exec.Cmd
}

// startPod runs the start script as the pod oarlock-N. The script looks for a running cluster at the address first.
func startPod(t *testing.T, n int, p *pod, first string, variables ...string) {
	p.process = exec.Command("sh", "../../deploy/container/start.sh")
	p.process.Env = append(os.Environ(), fmt.Sprintf("OARLOCK_NAME=oarlock-%d", n), "OARLOCK_VOLUME="+p.volume, "OARLOCK_ADDRESS="+p.address,
		"OARLOCK_LISTEN="+p.address, "OARLOCK_METRICS="+p.metrics, "OARLOCK_CLUSTER="+first, "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"))
	p.process.Env = append(p.process.Env, variables...)
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	p.process.Stdout, p.process.Stderr, p.log = log, log, log.Name()
	require.NoError(t, p.process.Start())
	process := p.process
	t.Cleanup(func() {
		_ = process.Process.Kill() // fails if the process has already exited
		_ = process.Wait()
		if text, err := os.ReadFile(log.Name()); t.Failed() && err == nil {
			t.Logf("pod %d:\n%s", n, text)
		}
	})
}

// checkReady calls the pod's /readyz route, like a Kubernetes readiness probe.
func (p *pod) checkReady() error {
	response, err := http.Get("http://" + p.metrics + "/readyz")
	if err != nil {
		return err
	}
	defer response.Body.Close() //nolint:errcheck // The body has been read.
	if text, err := io.ReadAll(response.Body); response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %w", text, err)
	}
	return nil
}

// awaitWaiting waits until the pod has looked for a cluster in vain.
func (p *pod) awaitWaiting(t *testing.T) {
	eventually(t, "the pod waits", func() error {
		if text, err := os.ReadFile(p.log); !strings.Contains(string(text), "the pod is waiting") {
			return fmt.Errorf("%s %w", text, err)
		}
		return nil
	})
}

func (p *pod) config() string { return filepath.Join(p.volume, "server", "cluster.toml") }

func (p *pod) stop(t *testing.T) {
	require.NoError(t, p.process.Process.Signal(syscall.SIGTERM))
	require.NoError(t, p.process.Wait())
}

func newPods(t *testing.T, count int) (pods []*pod) {
	first := testPorts(t, 2*count)
	for n := range count {
		pods = append(pods, &pod{
			volume: t.TempDir(), address: fmt.Sprint("127.0.0.1:", first+2*n), metrics: fmt.Sprint("127.0.0.1:", first+2*n+1),
		})
	}
	return pods
}

// awaitVoters waits until all pods are ready voters, and the file on each volume lists them.
func awaitVoters(t *testing.T, pods []*pod) {
	for _, p := range pods {
		eventually(t, "the pod is ready", p.checkReady)
		eventually(t, "all pods are voters", func() error {
			if conf, err := config.Load(p.config()); err != nil || len(conf.Members) != len(pods) {
				return fmt.Errorf("%s does not list all members: %w", p.config(), err)
			}
			out, err := exec.Command(binary, "member", "list", p.config()).Output()
			if got := strings.Count(string(out), "voter"); err != nil || got != len(pods) {
				return fmt.Errorf("%d voters: %s %w", got, out, err)
			}
			return nil
		})
	}
}

func TestPodsBootstrapAClusterOnlyWithTheMarkerFile(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	pods := newPods(t, 2)
	for n, p := range pods {
		startPod(t, n, p, pods[0].address)
		p.awaitWaiting(t)
	}
	pods[1].stop(t) // A waiting pod ends on SIGTERM, with status 0.
	startPod(t, 1, pods[1], pods[0].address)
	require.NoDirExists(t, filepath.Join(pods[0].volume, "server"))
	require.NoError(t, os.WriteFile(filepath.Join(pods[0].volume, "found"), nil, 0o600))
	awaitVoters(t, pods)
	require.NoFileExists(t, filepath.Join(pods[0].volume, "found"), "it counts once")
}

// The images of releases 0.1.0 and 0.2.0 prepare volumes with these commands. The second pod has not been added yet.
func TestPodsStartOnTheVolumesOfAReleasedImage(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	pods := newPods(t, 2)
	for _, p := range pods {
		require.NoError(t, os.Mkdir(filepath.Dir(p.config()), 0o700))
	}
	run := func(args ...string) {
		out, err := exec.Command(binary, args...).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	require.NoError(t, os.WriteFile(pods[0].config(), fmt.Appendf(nil,
		"[cluster]\nid = '%032x'\ninsecure = true\n[[member]]\nid = 1\naddress = %q\ndata = 'store'\n", rand.Uint64()|1, pods[0].address), 0o600))
	run("init", pods[0].config())
	startPod(t, 0, pods[0], pods[0].address)
	awaitVoters(t, pods[:1])
	run("join", pods[1].config(), "2", "--from", pods[0].address, "--address", pods[1].address, "--data", "store", "--insecure")
	require.NoError(t, os.WriteFile(filepath.Join(pods[1].volume, "server", "joins"), nil, 0o600))
	startPod(t, 1, pods[1], pods[0].address)
	awaitVoters(t, pods)
}

func TestImageServesOnlyClientsWithAToken(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	p := newPods(t, 1)[0]
	p.address = strings.Replace(p.address, "127.0.0.1", "LOCALHOST", 1) // This is a host name like any other.
	require.NoError(t, os.WriteFile(filepath.Join(p.volume, "found"), nil, 0o600))
	startPod(t, 0, p, p.address)
	eventually(t, "the start names the secret", func() error {
		if text, err := os.ReadFile(p.log); !strings.Contains(string(text), "oarlock secret") {
			return fmt.Errorf("%s %w", text, err)
		}
		return nil
	})
	require.Error(t, p.process.Wait())

	secret := "OARLOCK_SECRET=" + oarlock(t, "secret").succeeds(t)
	startPod(t, 0, p, p.address, secret)
	eventually(t, "the pod is ready", p.checkReady)
	token := "OARLOCK_SECRET=" + oarlockWith(t, []string{secret}, "secret", "--client", "app").succeeds(t)
	oarlockWith(t, []string{token}, "kv", "-c", p.address, "put", "greeting", "hello").succeeds(t)
	require.NotZero(t, oarlock(t, "kv", "-c", p.address, "get", "greeting", "--timeout", "1s").code)
}

func TestNoShippedFileSetsInsecureOrRunsBootstrap(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("../../deploy/*/*")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.NotRegexp(t, `insecure *=|--insecure|oarlock\W+bootstrap`, string(text), file)
	}
}

func TestFoundScriptReportsWhyItDidNotBootstrap(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ kubectl, want, changes string }{
		{`*) exit 1`, "cannot read the ConfigMap", ""},
		{`get*) echo configmap/oarlock-founded`, "already bootstrapped", ""},
		{`exec*) exit 1`, "Wait until the pod", ""},
		{`exec*) echo occupied`, "already holds a server", ""},
		{`create*) exit 1`, "cannot create the ConfigMap", ""},
		{`*touch*) exit 1`, "may not have begun", "create "},
		{`none)`, "bootstraps the cluster", "create exec "},
	} {
		dir := t.TempDir()
		// A function is used because a new executable file may be busy while other tests start processes.
		script := `kubectl() ( case "$*" in ` + c.kubectl + `;; create* | delete* | *touch*) printf '%s ' $1 >>"$CHANGES";; esac )
			. ../../deploy/kubernetes/found.sh`
		command := exec.Command("sh", "-c", script)
		command.Env = append(os.Environ(), "CHANGES="+filepath.Join(dir, "changes"))
		out, err := command.CombinedOutput()
		require.Contains(t, string(out), c.want)
		require.Equal(t, c.kubectl == "none)", err == nil, c.kubectl)
		changes, _ := os.ReadFile(filepath.Join(dir, "changes"))
		require.Equal(t, c.changes, string(changes), c.kubectl)
	}
}
