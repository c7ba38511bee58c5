package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// BackupOptions are the settings of Backup. The zero value suits most callers.
type BackupOptions struct {
	// Server is the server that makes the backup. If it is 0, the client selects the most up-to-date follower, or the
	// leader if there is no follower.
	Server raft.ServerID
	// History requests a backup from which earlier states can be restored as well as the current one. Each server keeps
	// two snapshots. With History, the backup contains the older one and all log entries after it, instead of a new
	// snapshot.
	History bool
	// BytesPerSecondMax limits how fast the backup is read, to reduce the load on the cluster. 0 means no limit. Any
	// other value must be at least 64 KiB per second, because the server aborts the backup if the client reads nothing
	// for a minute.
	BytesPerSecondMax int64
	// Progress, if not nil, is called after each chunk with the number of bytes written so far and the estimated total.
	// It runs on the goroutine that called Backup.
	Progress func(done, total int64)
}

const (
	// backupLeaderMax is how long Backup waits for a leader.
	backupLeaderMax = 10 * time.Second
	// backupResumeMax is how long Backup tries to reconnect. The server keeps an unread backup open for a minute.
	backupResumeMax = 45 * time.Second
	// backupRetryPause is the pause between two attempts.
	backupRetryPause = 200 * time.Millisecond
	// backupRateMin is the lowest rate limit, in bytes per second. At this rate, a part is read every 16 s.
	backupRateMin = 64 << 10
)

// Backup streams a backup of the group to the given writer while the cluster keeps serving requests. The backup
// contains every write that was acknowledged before the call. Backup waits up to 10 s for a leader and uses a few MiB
// of memory.
//
// If the connection is lost, Backup spends up to 45 s trying to reconnect, and then resumes where it stopped. If Backup
// returns an error, the output is incomplete and you must start a new backup. To abort a backup, cancel ctx; closing
// the Client does not abort it.
//
// Use backup.CreateFile to write the backup to a file safely, and config.Config.Restore to initialize the first server
// of a new cluster from it.
func (c *Client) Backup(ctx context.Context, to io.Writer, o BackupOptions) (backup.Info, error) {
	if rate := o.BytesPerSecondMax; rate != 0 && rate < backupRateMin {
		return backup.Info{}, fmt.Errorf("client: BytesPerSecondMax is %d, must be 0 or at least %d", rate, backupRateMin)
	}
	for began := time.Now(); ; {
		download, err := c.openBackup(ctx, o)
		if err == nil {
			defer download.stream.close()
			return download.copyTo(to)
		}
		if !errors.Is(err, ErrNoLeader) || ctx.Err() != nil || time.Since(began) >= backupLeaderMax {
			return backup.Info{}, err
		}
		sleep(ctx, backupRetryPause)
	}
}

// openBackup starts a backup on the most suitable server, and tries the other servers if that fails.
func (c *Client) openBackup(ctx context.Context, o BackupOptions) (*backupDownload, error) {
	sources, err := c.backupSources(ctx, o.Server)
	if err != nil {
		return nil, err
	}
	var refused []error
	for _, s := range sources {
		download := &backupDownload{ctx: ctx, stream: &stream{client: c, address: s.address}, options: o}
		err := download.open()
		if err == nil {
			return download, nil
		}
		download.stream.close()
		refused = append(refused, fmt.Errorf("server %d at %s: %w", s.server, s.address, err))
		if ctx.Err() != nil {
			break
		}
	}
	return nil, fmt.Errorf("client: the backup failed on every server: %w", errors.Join(refused...))
}

// backupDownload is an io.Reader for a backup that a server has opened. It fetches one part at a time.
type backupDownload struct {
	ctx     context.Context
	stream  *stream
	options BackupOptions

	id         uint64    // the server's id for this backup
	offset     int64     // bytes received so far
	total      int64     // the estimated size of the backup
	unread     []byte    // the rest of the latest part, which Read has not returned yet
	err        error     // the error that ended the download
	nextPartAt time.Time // when the rate limit allows the next request
}

// open asks the server to start a backup. This takes as long as taking a snapshot.
func (d *backupDownload) open() error {
	request := wire.ClientRequest{Method: wire.MethodBackupOpen, Group: d.stream.client.group(), History: d.options.History}
	var opened wire.ClientBackup
	err := d.stream.callAndDecode(d.ctx, request, &opened)
	if isUnknownMethod(err) {
		return fmt.Errorf("the server's version does not support backups; update it or choose a different server: %w", err)
	}
	d.id = opened.Backup
	return err
}

// copyTo writes the backup to the writer and verifies it at the same time.
func (d *backupDownload) copyTo(to io.Writer) (backup.Info, error) {
	output := &errorRecordingWriter{to: to}
	r, err := backup.NewReader(io.TeeReader(d, output))
	for err == nil {
		d.total = r.Info().Snapshot.Size
		_, err = r.Next()
	}
	switch {
	case errors.Is(err, io.EOF):
		return r.Info(), nil
	case output.err != nil:
		return backup.Info{}, output.err
	case d.err != nil: // if d.err matches io.EOF, the backup reader has replaced it with "ends too early"
		err = d.err
	}
	return backup.Info{}, fmt.Errorf("client: backup from %s: %w", d.stream.address, err)
}

// errorRecordingWriter remembers a write error, which io.TeeReader would present as a read error.
type errorRecordingWriter struct {
	to  io.Writer
	err error
}

func (w *errorRecordingWriter) Write(p []byte) (n int, err error) {
	n, err = w.to.Write(p)
	w.err = err
	return n, err
}

// Read implements io.Reader.
func (d *backupDownload) Read(p []byte) (int, error) {
	if len(d.unread) == 0 {
		part, err := d.fetchThrottled()
		if err != nil {
			d.err = err
			return 0, err
		}
		if len(part) == 0 {
			return 0, io.EOF
		}
		d.unread = part
		d.offset += int64(len(part))
		if d.options.Progress != nil {
			d.options.Progress(d.offset, max(d.total, d.offset))
		}
	}
	n := copy(p, d.unread)
	d.unread = d.unread[n:]
	return n, nil
}

// fetchThrottled calls fetchPart as soon as the rate limit allows. It does not speed up to make up for a delay.
func (d *backupDownload) fetchThrottled() ([]byte, error) {
	rate := d.options.BytesPerSecondMax
	if rate == 0 {
		return d.fetchPart()
	}
	if !sleep(d.ctx, time.Until(d.nextPartAt)) {
		return nil, context.Cause(d.ctx)
	}
	began := time.Now()
	part, err := d.fetchPart()
	d.nextPartAt = began.Add(time.Duration(len(part)) * time.Second / time.Duration(rate))
	return part, err
}

// fetchPart requests the part at the current offset. It retries after a lost connection, which is safe because the
// server can send its latest part again.
func (d *backupDownload) fetchPart() ([]byte, error) {
	request := wire.ClientRequest{
		Method: wire.MethodBackupRead, Group: d.stream.client.group(), Backup: d.id, Offset: uint64(d.offset),
	}
	for began := time.Now(); ; sleep(d.ctx, backupRetryPause) {
		response, err := d.stream.call(d.ctx, request)
		var remote *wire.RemoteError
		switch {
		case err == nil:
			return response.ClientBytes()
		case d.ctx.Err() != nil:
			return nil, context.Cause(d.ctx)
		case errors.As(err, &remote), errors.Is(err, ErrResultTooLarge), errors.Is(err, ErrCluster):
			return nil, err
		case time.Since(began) >= backupResumeMax:
			return nil, fmt.Errorf("the connection was lost after %d bytes, and reconnecting failed: %w", d.offset, err)
		}
	}
}

// backupSource describes a server that was asked whether it can make a backup.
type backupSource struct {
	address       string
	server        raft.ServerID
	cluster       raft.ClusterID
	isLeader      bool
	unfitReason   string // why the server cannot make a backup; empty if its status shows no problem
	bootstrapping bool   // the cluster is not bootstrapped yet, which may take only a moment
	applied       uint64
	members       []wire.ClientAddress
	err           error
}

// backupSources asks every server that the client knows or learns of for its status. It returns the servers that can
// make a backup, most suitable first.
func (c *Client) backupSources(ctx context.Context, wanted raft.ServerID) ([]backupSource, error) {
	addresses := slices.Clone(c.options.Servers)
	for _, address := range c.options.Addresses {
		addresses = append(addresses, address)
	}
	asked := make(map[string]bool)
	var found, fit []backupSource
	for len(addresses) > 0 {
		round := c.surveyAddresses(ctx, addresses, asked)
		found, addresses = append(found, round...), nil
		for _, s := range round {
			for _, m := range s.members {
				addresses = append(addresses, m.Address)
			}
		}
		addresses = slices.DeleteFunc(addresses, func(a string) bool { return asked[a] })
	}
	for _, s := range found {
		known := slices.ContainsFunc(fit, func(o backupSource) bool { return o.server == s.server })
		if s.err == nil && s.unfitReason == "" && !known && (wanted == 0 || s.server == wanted) {
			fit = append(fit, s)
		}
	}
	slices.SortStableFunc(fit, func(a, b backupSource) int {
		return cmp.Or(cmp.Compare(a.rank(), b.rank()), cmp.Compare(b.applied, a.applied))
	})
	if len(fit) == 0 {
		return nil, noSourceError(found, wanted)
	}
	return fit, checkSameCluster(fit)
}

// rank sorts the leader after the followers, because followers are less busy.
func (s backupSource) rank() int {
	if s.isLeader {
		return 1
	}
	return 0
}

// checkSameCluster fails if the servers belong to different clusters, because the client cannot tell which one is
// meant.
func checkSameCluster(fit []backupSource) error {
	for _, s := range fit {
		if s.cluster != fit[0].cluster {
			return fmt.Errorf("client: %s belongs to cluster %s, but %s belongs to cluster %s: all addresses must belong to the same cluster",
				fit[0].address, fit[0].cluster, s.address, s.cluster)
		}
	}
	return nil
}

// noSourceError returns an error that explains, for each server, why it cannot make a backup.
func noSourceError(found []backupSource, wanted raft.ServerID) error {
	why := make([]error, 0, len(found))
	for _, s := range found {
		switch {
		case s.err != nil:
			why = append(why, fmt.Errorf("%s: %w", s.address, s.err))
		case s.bootstrapping:
			why = append(why, fmt.Errorf("%w: server %d at %s %s", ErrNoLeader, s.server, s.address, s.unfitReason))
		case s.unfitReason != "":
			why = append(why, fmt.Errorf("server %d at %s %s", s.server, s.address, s.unfitReason))
		}
	}
	if wanted != 0 {
		return fmt.Errorf("client: server %d cannot be reached for a backup: %w", wanted, errors.Join(why...))
	}
	return fmt.Errorf("client: no server can make a backup: %w", errors.Join(why...))
}

// surveyAddresses concurrently requests the status from each address that is not in asked, and adds it to asked.
func (c *Client) surveyAddresses(ctx context.Context, addresses []string, asked map[string]bool) []backupSource {
	var all []backupSource
	for _, address := range addresses {
		if !asked[address] {
			asked[address] = true
			all = append(all, backupSource{address: address})
		}
	}
	var running sync.WaitGroup
	for i := range all {
		running.Go(func() { all[i].err = c.surveyServer(ctx, &all[i]) })
	}
	running.Wait()
	return all
}

func (c *Client) surveyServer(ctx context.Context, s *backupSource) error {
	ctx, cancel := context.WithTimeout(ctx, c.dialTimeout())
	defer cancel()
	server := stream{client: c, address: s.address}
	defer server.close()
	var status wire.ClientStatus
	err := server.callAndDecode(ctx, wire.ClientRequest{Method: wire.MethodStatus, Group: c.group()}, &status)
	s.server, s.cluster, s.members = raft.ServerID(server.hello.Server), server.cluster, server.hello.Members
	if err != nil {
		return err
	}
	for _, g := range status.Groups {
		s.isLeader, s.applied = raft.ServerID(g.Leader) == s.server, g.Applied
		switch {
		case g.Fenced != "":
			s.unfitReason = "has stopped: " + g.Fenced
		case !g.Born:
			s.unfitReason, s.bootstrapping = "is waiting for the other initial members", true
		case g.Removed:
			s.unfitReason = "was removed from the cluster"
		case g.LostData:
			s.unfitReason = "has lost data that it had acknowledged"
		case g.NoSnapshot != "":
			s.unfitReason = "has no state yet: " + g.NoSnapshot
		}
	}
	return nil
}

// workingServers returns the servers that respond and have a usable state, followers first.
func (c *Client) workingServers(ctx context.Context) ([]backupSource, error) {
	servers, err := c.backupSources(ctx, 0)
	if why := errors.Unwrap(err); why != nil {
		err = fmt.Errorf("no server is available: %w", why)
	}
	return servers, err
}

// findLeader returns the address of a server that reports itself as the leader.
func (c *Client) findLeader(ctx context.Context) (address string, err error) {
	servers, err := c.workingServers(ctx)
	if err != nil {
		return "", err
	}
	for _, s := range servers {
		if s.isLeader {
			return s.address, nil
		}
	}
	return "", ErrNoLeader
}
