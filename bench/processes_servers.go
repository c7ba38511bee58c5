package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// nodes is a cluster of `oarlock node` processes.
type nodes struct {
	running []*node
	clients []*client.Client
}

func startNodes(oarlock, log, dir string, connections int) (_ *nodes, err error) {
	c, err := newConfig(dir, func(c *config.Config) { c.Log.Kind = log })
	if err != nil {
		return nil, err
	}
	n := &nodes{}
	defer func() {
		if err != nil {
			err = errors.Join(err, n.close())
		}
	}()
	for _, m := range c.Members {
		if err := c.Format(m.ID); err != nil {
			return nil, err
		}
		started, err := startNode(oarlock, c.Path(), int(m.ID))
		if err != nil {
			return nil, err
		}
		n.running = append(n.running, started)
	}
	for range connections {
		made, err := client.New(client.Options{Addresses: c.ClientAddresses(), Cluster: c.Cluster})
		if err != nil {
			return nil, err
		}
		n.clients = append(n.clients, made)
	}
	return n, nil
}

func (n *nodes) put(ctx context.Context, client int, key string, value []byte) error {
	_, err := n.clients[client%len(n.clients)].Propose(ctx, kv.Put([]byte(key), value))
	return err
}

func (n *nodes) get(ctx context.Context, client int, key string) error {
	answer, err := n.clients[client%len(n.clients)].Query(ctx, kv.Get([]byte(key)))
	if err != nil {
		return err
	}
	value, found, err := kv.DecodeGet(answer)
	return errors.Join(err, checkValue(found && len(value) == processValueBytes, key))
}

func checkValue(ok bool, key string) error {
	if !ok {
		return fmt.Errorf("the value of %s is not what was written", key)
	}
	return nil
}

func (n *nodes) processes() (ids []int) {
	for _, one := range n.running {
		ids = append(ids, one.process.Process.Pid)
	}
	return ids
}

func (n *nodes) close() (err error) {
	for _, c := range n.clients {
		err = errors.Join(err, c.Close())
	}
	for _, one := range n.running {
		err = errors.Join(err, one.stop())
	}
	return err
}

// buildEtcd builds the etcd server, which go.mod names as a tool, and returns its path.
func buildEtcd(dir string) (string, error) {
	path := filepath.Join(dir, "etcd")
	build := exec.Command("go", "build", "-trimpath", "-o", path, "go.etcd.io/etcd/server/v3")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("cannot build etcd (run this in bench/): %w\n%s", err, out)
	}
	return path, nil
}

// etcdServers is a cluster of etcd processes.
type etcdServers struct {
	running []*exec.Cmd
	output  []*bytes.Buffer
	clients []*clientv3.Client
}

// startEtcdServers starts three etcd servers with default settings, as described in
// https://etcd.io/docs/v3.6/op-guide/clustering/#static.
func startEtcdServers(etcd, dir string, connections int) (_ *etcdServers, err error) {
	addresses, err := freeAddresses(6)
	if err != nil {
		return nil, err
	}
	var urls, members []string
	for i, a := range addresses {
		urls = append(urls, "http://"+a)
		if i < 3 {
			members = append(members, fmt.Sprintf("m%d=%s", i+1, urls[i]))
		}
	}
	s := &etcdServers{}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.close())
		}
	}()
	for i := range 3 {
		data := filepath.Join(dir, fmt.Sprint("m", i+1))
		if err := os.MkdirAll(data, 0o700); err != nil {
			return nil, err
		}
		p := exec.Command(etcd, "--name", fmt.Sprint("m", i+1), "--data-dir", data, "--log-level", "error",
			"--listen-peer-urls", urls[i], "--initial-advertise-peer-urls", urls[i],
			"--listen-client-urls", urls[i+3], "--advertise-client-urls", urls[i+3],
			"--initial-cluster", strings.Join(members, ","), "--initial-cluster-state", "new")
		output := &bytes.Buffer{}
		p.Stderr = output
		if err := p.Start(); err != nil {
			return nil, err
		}
		s.running, s.output = append(s.running, p), append(s.output, output)
	}
	return s, s.connect(urls[3:], connections)
}

// connect creates the clients. They connect only to the leader, as in etcd's own benchmarks.
func (s *etcdServers) connect(urls []string, connections int) error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	options := clientv3.Config{Endpoints: urls, DialTimeout: startTimeout, Logger: zap.NewNop()}
	any, err := clientv3.New(options)
	if err != nil {
		return err
	}
	defer any.Close() //nolint:errcheck // no request is in flight
	for leader := ""; leader == ""; {
		for _, url := range urls {
			if st, err := any.Status(ctx, url); err == nil && st.Leader != 0 && st.Leader == st.Header.MemberId {
				leader = url
				options.Endpoints = []string{url}
			}
		}
		if ctx.Err() != nil {
			return fmt.Errorf("etcd has no leader after %s: %s", startTimeout, s.output[0])
		}
		time.Sleep(10 * time.Millisecond)
	}
	for range connections {
		c, err := clientv3.New(options)
		if err != nil {
			return err
		}
		s.clients = append(s.clients, c)
	}
	return nil
}

func (s *etcdServers) put(ctx context.Context, client int, key string, value []byte) error {
	_, err := s.clients[client%len(s.clients)].Put(ctx, key, string(value))
	return err
}

func (s *etcdServers) get(ctx context.Context, client int, key string) error {
	answer, err := s.clients[client%len(s.clients)].Get(ctx, key)
	if err != nil {
		return err
	}
	return checkValue(len(answer.Kvs) == 1 && len(answer.Kvs[0].Value) == processValueBytes, key)
}

func (s *etcdServers) processes() (ids []int) {
	for _, p := range s.running {
		ids = append(ids, p.Process.Pid)
	}
	return ids
}

func (s *etcdServers) close() (err error) {
	for _, c := range s.clients {
		err = errors.Join(err, c.Close())
	}
	for i, p := range s.running {
		if failed := p.Process.Signal(syscall.SIGTERM); failed != nil {
			err = errors.Join(err, failed)
		}
		var left *exec.ExitError
		// An ExitError is normal, because etcd terminates with the signal that it received.
		if ended := p.Wait(); ended != nil && !errors.As(ended, &left) {
			err = errors.Join(err, fmt.Errorf("etcd: %w\n%s", ended, s.output[i]))
		}
	}
	return err
}
