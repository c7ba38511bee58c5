package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// pod is a server that deploy/container/start.sh runs on a volume of its own.
type pod struct {
	volume, address, metrics string
	process                  *exec.Cmd
}

// startPod runs the start script as the pod oarlock-N. The script looks for a running cluster at the address first.
func startPod(t *testing.T, n int, p *pod, first string) {
	p.process = exec.Command("sh", "../../deploy/container/start.sh")
	p.process.Env = append(os.Environ(), fmt.Sprintf("OARLOCK_NAME=oarlock-%d", n), "OARLOCK_VOLUME="+p.volume, "OARLOCK_ADDRESS="+p.address,
		"OARLOCK_LISTEN="+p.address, "OARLOCK_METRICS="+p.metrics, "OARLOCK_CLUSTER="+first, "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"))
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	p.process.Stdout, p.process.Stderr = log, log
	// a process group lets the cleanup kill the children too
	p.process.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	require.NoError(t, p.process.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-p.process.Process.Pid, syscall.SIGKILL) // fails if the process has already exited
		_ = p.process.Wait()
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

func TestPodsBootstrapAClusterOnlyWithTheMarkerFile(t *testing.T) {
	t.Parallel()
	skipIfShort(t)
	first := testPorts(t, 4)
	address := func(n int) string { return fmt.Sprint("127.0.0.1:", first+n) }
	pods := []*pod{{volume: t.TempDir(), address: address(0), metrics: address(1)}, {volume: t.TempDir(), address: address(2), metrics: address(3)}}
	for n, p := range pods {
		startPod(t, n, p, pods[0].address)
	}
	eventually(t, "both have looked for a cluster in vain", func() error {
		for _, p := range pods {
			if _, err := os.Stat(filepath.Join(p.volume, "new")); err != nil {
				return err
			}
		}
		return nil
	})
	require.NoFileExists(t, filepath.Join(pods[0].volume, "server"))
	require.NoError(t, os.WriteFile(filepath.Join(pods[0].volume, "found"), nil, 0o600))
	config := filepath.Join(pods[0].volume, "server", "cluster.toml")
	members := func(want int) {
		eventually(t, fmt.Sprint(want, " members"), func() error {
			out, err := exec.Command(binary, "member", "list", config).Output()
			if got := strings.Count(string(out), "voter"); err != nil || got != want {
				return fmt.Errorf("%d voters: %s %w", got, out, err)
			}
			return nil
		})
	}
	members(2)
	for _, p := range pods {
		eventually(t, "it is ready", p.checkReady)
	}
	require.NoFileExists(t, filepath.Join(pods[0].volume, "found"), "it counts once")
}
