package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

const (
	podTable = "[pod]\nvolume = \"data\"\naddress = \"{name}.set:4501\"\nlisten = \"0.0.0.0:4501\"\n"
	plainPod = "cluster.insecure = true\n" + podTable
	podID    = "cluster.id = \"00000000-0000-0000-0000-000000000007\"\n"
	tlsPod   = podTable + "client_address = \"{name}.set:4502\"\n[tls]\ncertificate = \"{id}.crt\"\nkey = \"k\"\nauthorities = \"a\"\n"
)

// podFile returns the path of a configuration file in a new directory, and makes the process the pod shop-1.
func podFile(t *testing.T) string {
	t.Setenv("OARLOCK_NAME", "shop-1")
	return filepath.Join(t.TempDir(), "cluster.toml")
}

func TestPodDerivesItsServerFromItsNameAndTheEnvironment(t *testing.T) {
	path := podFile(t)
	t.Setenv("OARLOCK_METRICS", "0.0.0.0:9000")
	c, err := Parse(path, []byte(podID+tlsPod))
	require.NoError(t, err)
	require.Equal(t, map[raft.ServerID]string{1: "shop-0.set:4502", 2: "shop-1.set:4502", 3: "shop-2.set:4502"}, c.ClientAddresses())
	require.Equal(t, "0.0.0.0:9000", c.Metrics.Listen)
	spec, err := c.InternalSpec(0)
	require.NoError(t, err)
	require.Equal(t, raft.ServerID(2), spec.Self.ID)
	require.Equal(t, "0.0.0.0:4502", spec.Self.ClientListen)
	require.EqualValues(t, filepath.Join(filepath.Dir(path), "data", "server", "store"), spec.Self.Dir)
	require.Empty(t, spec.Server.Group.Founders)

	var dumped strings.Builder
	require.NoError(t, c.Encode(&dumped))
	again, err := Parse(path, []byte(dumped.String()))
	require.NoError(t, err)
	require.Equal(t, c.Members, again.Members)
}

func TestPodRejectsSettingsThatCannotWork(t *testing.T) {
	path := podFile(t)
	for text, want := range map[string]string{
		podTable:                           "there is no TLS",
		tlsPod:                             "cluster.id: is missing",
		"[pod]\nvolume = \"data\"":         "pod.address: is missing",
		plainPod + "[[member]]\nid = 1":    "cannot list members",
		plainPod + "join = \"service\"":    "pod.join",
		"log.kind = 'memory'\n" + plainPod: "not in memory",

		plainPod + "client_address = \"a:1\"":                 "must contain {name} or {id}",
		strings.Replace(plainPod, "{name}", "a", 1):           "could not find the others",
		podID + strings.Replace(tlsPod, "client_", "# c_", 1): "pod.client_address: is missing",
	} {
		require.ErrorContains(t, startRefusal(t, path, text), want, text)
	}
	c, err := Parse(path, []byte(plainPod))
	require.NoError(t, err)
	require.NoError(t, c.Set("pod.volume", "elsewhere"))
	require.ErrorContains(t, c.Validate(), "cannot be changed")
	t.Setenv("OARLOCK_NAME", "shop")
	_, err = Parse(path, []byte(plainPod))
	require.ErrorContains(t, err, "does not end in a number")
}

func TestPodKeepsTheSettingsOnItsVolumeButNotThoseOfItsConfiguration(t *testing.T) {
	path := podFile(t)
	saved := filepath.Join(filepath.Dir(path), "data", "server", "cluster.toml")
	require.NoError(t, os.MkdirAll(filepath.Dir(saved), 0o700))
	require.NoError(t, os.WriteFile(saved, []byte(podID+"cluster.insecure = true\ntiming = {close_timeout = '3s', join_timeout = '4s'}\n"+
		"[[member]]\nid = 2\naddress = 'shop-1.set:4501'\ndata = 'store'\n"), 0o600))
	c, err := Parse(path, []byte("timing.join_timeout = '5s'\nchecks.interval = '6s'\n"+plainPod))
	require.NoError(t, err)
	require.Equal(t, raft.ClusterID{15: 7}, c.Cluster)
	require.Equal(t, []time.Duration{3 * time.Second, 5 * time.Second}, []time.Duration{c.Timing.CloseTimeout, c.Timing.JoinTimeout})
	require.NoError(t, c.savePodFile(c.Cluster, []raft.Member{{ID: 2}, {ID: 9, Address: "far:1"}}, true))

	for _, load := range []func() (*Config, error){
		func() (*Config, error) { return Parse(path, []byte(plainPod)) },
		func() (*Config, error) { return Load(saved) },
	} {
		c, err = load()
		require.NoError(t, err)
		require.Equal(t, []time.Duration{3 * time.Second, 4 * time.Second}, []time.Duration{c.Timing.CloseTimeout, c.Timing.JoinTimeout})
		require.Equal(t, Default().Checks, c.Checks)
		require.Equal(t, map[raft.ServerID]string{2: "shop-1.set:4501", 9: "far:1"}, c.ClientAddresses())
		require.Equal(t, []raft.Member{{ID: 2, Address: "shop-1.set:4501"}}, c.Founders(c.Members[0]))
	}
}

func TestPodThatHasUsedTLSDoesNotStartWithoutIt(t *testing.T) {
	path := podFile(t)
	c, err := Parse(path, []byte(podID+tlsPod))
	require.NoError(t, err)
	require.NoError(t, c.savePodFile(c.Cluster, nil, false))
	_, err = Parse(path, []byte(plainPod))
	require.ErrorContains(t, err, "has used TLS")
}
