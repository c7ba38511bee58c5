package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/config"
)

// buildOarlock builds the oarlock executable and returns its path.
func buildOarlock(dir string) (string, error) {
	where := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/oarlock/oarlock")
	root, err := where.Output()
	if err != nil {
		return "", fmt.Errorf("cannot find the main module (run this in bench/): %w", err)
	}
	path := filepath.Join(dir, "oarlock")
	build := exec.Command("go", "build", "-C", strings.TrimSpace(string(root)), "-trimpath", "-o", path, "./cmd/oarlock")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building oarlock: %w\n%s", err, out)
	}
	return path, nil
}

// freeAddresses returns loopback addresses whose ports are currently free.
func freeAddresses(n int) (addresses []string, err error) {
	for range n {
		l, err := net.Listen("tcp", rivals.OwnLoopback()+":0")
		if err != nil {
			return nil, err
		}
		defer l.Close() //nolint:errcheck // nobody has connected
		addresses = append(addresses, l.Addr().String())
	}
	return addresses, nil
}

// newConfig writes the configuration file of a three-server cluster in dir.
func newConfig(dir string, change func(*config.Config)) (*config.Config, error) {
	c, err := config.Generate(3, "data", 4501)
	if err != nil {
		return nil, err
	}
	addresses, err := freeAddresses(len(c.Members))
	if err != nil {
		return nil, err
	}
	for i := range c.Members {
		c.Members[i].Address = addresses[i]
	}
	change(c)
	if err := errors.Join(os.MkdirAll(dir, 0o700), c.Write(filepath.Join(dir, "cluster.toml"))); err != nil {
		return nil, err
	}
	return c, c.Validate()
}

// node is an `oarlock node` process.
type node struct {
	process *exec.Cmd
	stderr  bytes.Buffer
}

func startNode(oarlock, configPath string, id int) (*node, error) {
	n := &node{process: exec.Command(oarlock, "node", configPath, strconv.Itoa(id))}
	n.process.Stderr = &n.stderr
	return n, n.process.Start()
}

// stop shuts the process down with SIGTERM, and returns an error if the process reported a failure.
func (n *node) stop() error {
	if err := n.process.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	if err := n.process.Wait(); err != nil {
		return fmt.Errorf("oarlock node: %w\n%s", err, n.stderr.String())
	}
	return nil
}
