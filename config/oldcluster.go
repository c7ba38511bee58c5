package config

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

const (
	// replacedName is a file in the data directory of a restored server: which servers the backed up cluster had.
	replacedName = "replaced"
	// oldClusterPause is how often they are looked for, and oldServerWait how long one of them may take to answer.
	oldClusterPause, oldServerWait = 30 * time.Second, 2 * time.Second
)

// oldCluster is the cluster from which a server was restored. If one of its servers is started again, there are two
// clusters with different data.
type oldCluster struct {
	Cluster string            `json:"cluster"`
	Servers map[string]string `json:"servers"` // ids with their addresses
}

// rememberCluster writes down whose backup a server was restored from.
func (c *Config) rememberCluster(m Member, info backup.Info) error {
	old := oldCluster{Cluster: info.Cluster.String(), Servers: map[string]string{}}
	for _, one := range info.Snapshot.Membership.Members() {
		old.Servers[fmt.Sprint(one.ID)] = one.Address
	}
	text, err := json.Marshal(old)
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	return writeDurably(filepath.Join(c.DataDir(m), replacedName), string(text)+"\n")
}

// watchOldCluster reports servers of the old cluster that run, as a trouble that the status shows.
func (s *Server) watchOldCluster(c *Config) {
	path := filepath.Join(c.DataDir(s.Member), replacedName)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	var old oldCluster
	if err == nil {
		err = json.Unmarshal(text, &old)
	}
	var cluster raft.ClusterID
	if err == nil {
		cluster, err = raft.ParseClusterID(old.Cluster)
	}
	if err != nil {
		s.logger.Warn("cannot check whether the old cluster still runs", "file", path, "error", err)
		return
	}
	s.accepting.Go(func() {
		ctx, cancel := s.untilDone()
		defer cancel()
		for ctx.Err() == nil {
			s.SetTrouble("old cluster", old.trouble(ctx, c.network(), cluster, c.TLS.Enabled()))
			select {
			case <-ctx.Done():
			case <-time.After(oldClusterPause):
			}
		}
	})
}

// untilDone returns a context that ends with the server.
func (s *Server) untilDone() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		select {
		case <-s.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// trouble names the servers that run.
func (o oldCluster) trouble(ctx context.Context, n Network, cluster raft.ClusterID, secure bool) error {
	answers := answersAs
	if secure {
		answers = showsCertificateOf
	}
	var running []string
	for id, address := range o.Servers {
		if address != "" && answers(ctx, n, address, cluster) {
			running = append(running, fmt.Sprintf("server %s at %s", id, address))
		}
	}
	if len(running) == 0 {
		return nil
	}
	slices.Sort(running)
	return fmt.Errorf("the old cluster %s still runs, and its data differs from this cluster's: "+
		"stop %s, and move the old data directories elsewhere",
		cluster, strings.Join(running, " and "))
}

// answersAs reports whether a server of a cluster answers at an address. Everybody else refuses the cluster's id.
func answersAs(ctx context.Context, n Network, address string, cluster raft.ClusterID) bool {
	ctx, cancel := context.WithTimeout(ctx, oldServerWait)
	defer cancel()
	once := func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := n.Dial(ctx, address)
		if err != nil {
			cancel() // nobody is there, and a client would go on trying
		}
		return conn, err
	}
	cl, err := client.New(client.Options{Servers: []string{address}, Cluster: cluster, Dial: once, Sessionless: true})
	if err != nil {
		return false
	}
	defer cl.Close() //nolint:errcheck // it has no session to end
	_, err = cl.Status(ctx)
	return err == nil
}

// showsCertificateOf is answersAs where servers accept only the certificates of their own cluster: they show theirs
// first.
func showsCertificateOf(ctx context.Context, n Network, address string, cluster raft.ClusterID) (shown bool) {
	ctx, cancel := context.WithTimeout(ctx, oldServerWait)
	defer cancel()
	conn, err := dialTLS(ctx, n, address, &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // nothing is sent: only the certificate is looked at
		VerifyConnection: func(state tls.ConnectionState) error {
			shown = len(state.PeerCertificates) > 0 && isServer(state.PeerCertificates[0], cluster) == nil
			return nil
		},
	})
	if err == nil {
		_ = conn.Close() // it was only looked at
	}
	return shown
}
