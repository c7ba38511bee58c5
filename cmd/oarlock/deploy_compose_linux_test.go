package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// composeService is a service of deploy/compose/compose.yaml that runs as a plain process.
type composeService struct {
	Entrypoint, Command, Volumes []string
	Environment                  map[string]string
	EnvFile                      string `yaml:"env_file"`
	Healthcheck                  struct{ Test []string }

	local *strings.Replacer // replaces the container's addresses and paths with those of the test
}

// readComposeServices gives each service a port on this machine, and each volume a directory. The name LOCALHOST reaches the
// loopback interface, but is a host name like any other.
func readComposeServices(t *testing.T) map[string]*composeService {
	content, err := os.ReadFile("../../deploy/compose/compose.yaml")
	require.NoError(t, err)
	require.NotContains(t, string(content), "$", "Compose would take a value from the shell")
	var file struct{ Services map[string]*composeService }
	require.NoError(t, yaml.Unmarshal(content, &file))
	require.Len(t, file.Services, 3)
	port := testPorts(t, len(file.Services))
	addresses := make(map[string]string)
	var hosts []string
	for name := range file.Services {
		addresses[name] = fmt.Sprint("LOCALHOST:", port+len(addresses))
		hosts = append(hosts, name+":4501", addresses[name])
	}
	volumes, secret := t.TempDir(), oarlock(t, "secret").succeeds(t)
	for name, s := range file.Services {
		require.Equal(t, ".env", s.EnvFile)
		require.NotContains(t, s.Environment, "OARLOCK_SECRET", "Compose would prefer that to the file")
		s.Environment["OARLOCK_SECRET"] = secret
		require.Len(t, s.Volumes, 1)
		volume, mountPoint, _ := strings.Cut(s.Volumes[0], ":")
		volume = filepath.Join(volumes, volume)
		require.NoError(t, os.Mkdir(volume, 0o700), "each service has its own volume")
		s.local = strings.NewReplacer(slices.Concat(hosts, []string{"0.0.0.0:4501", addresses[name], mountPoint, volume})...)
	}
	return file.Services
}

// up starts the service's process.
func (s *composeService) up(t *testing.T) *testNode {
	words := slices.Concat(s.Entrypoint, s.Command)
	require.Equal(t, "oarlock", words[0])
	c := exec.Command(binary)
	for _, word := range words[1:] {
		c.Args = append(c.Args, s.local.Replace(word))
	}
	return runUntilTestEnds(t, c, s.environment()...)
}

func (s *composeService) environment() (variables []string) {
	for name, value := range s.Environment {
		variables = append(variables, name+"="+s.local.Replace(value))
	}
	return variables
}

// exec is like `docker compose exec`.
func (s *composeService) exec(t *testing.T, words ...string) commandResult {
	require.Equal(t, "oarlock", words[0])
	return oarlockWith(t, s.environment(), words[1:]...)
}

func (s *composeService) checkHealth(t *testing.T) error {
	require.Equal(t, "CMD", s.Healthcheck.Test[0])
	if result := s.exec(t, s.Healthcheck.Test[1:]...); result.code != 0 {
		return fmt.Errorf("status %d: %s", result.code, result.stderr)
	}
	return nil
}

func TestCommandsOfTheComposeFileFormAClusterAndRestartIt(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	services := readComposeServices(t)
	up := func() (processes []*testNode) {
		for _, s := range services {
			require.Error(t, s.checkHealth(t), "a server that does not run is not healthy")
			processes = append(processes, s.up(t))
		}
		return processes
	}
	awaitHealth := func() {
		for name, s := range services {
			eventually(t, name+" is healthy", func() error { return s.checkHealth(t) })
		}
	}
	processes, first := up(), services["oarlock-1"]
	address := first.local.Replace("oarlock-1:4501")
	processes[0].awaitLog("oarlock bootstrap")
	first.exec(t, "oarlock", "bootstrap", address).succeeds(t)
	first.exec(t, "oarlock", "member", "wait", address).succeeds(t)
	first.exec(t, "oarlock", "kv", "put", "greeting", "hello").succeeds(t)
	awaitHealth()
	require.NotZero(t, oarlock(t, "kv", "-c", address, "get", "greeting", "--timeout", "1s").code, "a client without a token is served")
	for _, p := range processes {
		require.Zero(t, p.terminate(), "%s", p.log)
	}
	up()
	awaitHealth()
	for _, s := range services {
		require.Equal(t, "hello\n", s.exec(t, "oarlock", "kv", "get", "greeting").succeeds(t))
	}
}
