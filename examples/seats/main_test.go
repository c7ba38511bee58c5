package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/examples/internal/exampletest"
)

func TestPageShowsThisCode(t *testing.T) {
	exampletest.RequirePageShows(t, "../../docs/start/first-application.md", "model.go", "main.go", "model_test.go")
}

// The test follows the page's commands, with the servers as processes.
func TestBookingSurvivesTheLossOfAServer(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: make test-all runs it")
	}
	dir := t.TempDir()
	binary := filepath.Join(dir, "seats")
	out, err := exec.Command("go", "build", "-o", binary, ".").CombinedOutput()
	require.NoError(t, err, "%s", out)

	port := exampletest.FreePorts(t, 6)
	members := fmt.Sprintf("1@127.0.0.1:%d,2@127.0.0.1:%d,3@127.0.0.1:%d", port, port+1, port+2)
	address := func(id int) string { return fmt.Sprint("127.0.0.1:", port+2+id) }
	var servers []*exec.Cmd
	for id := 1; id <= 3; id++ {
		server := exec.Command(binary, "-id", strconv.Itoa(id), "-members", members, "-http", address(id))
		server.Dir, server.Stderr = dir, os.Stderr
		require.NoError(t, server.Start())
		t.Cleanup(func() {
			_ = server.Process.Kill() // The test may have killed the process already.
			_ = server.Wait()
		})
		servers = append(servers, server)
	}
	require.Equal(t, "200 booked seats: 1", call(t, http.MethodPut, address(1)+"/A7/Ada"))
	require.Equal(t, "409 seat A7 is taken", call(t, http.MethodPut, address(2)+"/A7/Bob"))
	require.NoError(t, servers[0].Process.Kill())
	require.Equal(t, "200 Ada", call(t, http.MethodGet, address(3)+"/A7"))
	require.Equal(t, "200 booked seats: 1", call(t, http.MethodPut, address(3)+"/A7/Ada"), "a booking can be repeated")
	require.NoError(t, servers[2].Process.Signal(syscall.SIGTERM))
	require.NoError(t, servers[2].Wait(), "the server closes its node at SIGTERM")
}

// call returns the status code and the body of a response. It retries while the service is starting or times out.
func call(t *testing.T, method, target string) (answer string) {
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		request, err := http.NewRequestWithContext(t.Context(), method, "http://"+target, nil)
		require.NoError(c, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(c, err)
		body, err := io.ReadAll(response.Body)
		require.NoError(c, errors.Join(err, response.Body.Close()))
		require.Less(c, response.StatusCode, http.StatusInternalServerError, "%s", body)
		answer = fmt.Sprint(response.StatusCode, " ", strings.TrimSpace(string(body)))
	}, 2*time.Minute, 20*time.Millisecond)
	return answer
}
