package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// BackupOptions are the settings of Backup. The zero value suits most callers.
type BackupOptions struct {
	// Server is the server that makes the backup. If it is 0, the client selects the most up-to-date follower, or the
	// leader if there is no follower. It does the same for the shards that Server does not have.
	Server raft.ServerID
	// History requests a backup from which earlier states can be restored as well as the current one. The backup
	// then contains the server's oldest usable snapshot and all log entries after it, instead of a new snapshot.
	History bool
	// BytesPerSecondMax limits how fast the backup is read, for example to spare a network link. 0 means no limit. Any
	// other value must be at least 64 KiB per second, because the server aborts the backup if the client reads nothing
	// for a minute.
	BytesPerSecondMax int64
	// Progress, if not nil, is called after each chunk with the number of bytes written so far and the estimated total.
	// It runs on the goroutine that called Backup.
	Progress func(done, total int64)
	// FullSpeed makes the backup as fast as possible, at the expense of other requests. By default, a backup works for at
	// most a sixteenth of the time while its server executes commands, and at full speed while the server is idle.
	FullSpeed bool
	// Force lets BackupFile replace any regular file, as backup.ReplaceFile does.
	Force bool
	// Notice, if not nil, receives messages for a person: what the backup is waiting for, and problems that do not make
	// it fail. It runs on the goroutine that called Backup.
	Notice func(message string)
	// AllGroups backs up every group of the cluster, unless Options.Group is set. If there are several, the result is a
	// backup set. It holds every write that was acknowledged before the call, but its groups show different moments.
	// Progress and Notice then run on other goroutines, one call at a time. A cluster with shards is always backed up
	// as if AllGroups were set.
	AllGroups bool
	// Partial lets a backup set leave out groups that cannot be backed up, except the first. Info.Missing lists them.
	// Without it, such a group fails the backup with backup.ErrMissing.
	Partial bool
}

func (o BackupOptions) notify(format string, args ...any) {
	if o.Notice != nil {
		o.Notice(fmt.Sprintf(format, args...))
	}
}

const (
	// backupNoticeInterval is how often Backup reports that it is waiting for a server.
	backupNoticeInterval = 15 * time.Second
	// backupPartMax is how long Backup waits for one part from a server that still answers pings.
	backupPartMax = 2 * time.Minute
	// backupLeaderMax is how long Backup waits for a leader.
	backupLeaderMax = 10 * time.Second
	// backupResumeMax is how long Backup tries to reconnect. The server keeps an unread backup open for a minute.
	backupResumeMax = 45 * time.Second
	// backupRetryPause is the pause between two attempts.
	backupRetryPause = 200 * time.Millisecond
	// backupRateMin is the lowest rate limit, in bytes per second. At this rate, a part is read every 16 s.
	backupRateMin = 64 << 10
)

// Backup streams a backup of the group to the given writer while the cluster keeps serving requests. If the cluster has
// shards and Options.Group is not set, it covers the whole cluster instead (see BackupOptions.AllGroups). The backup
// contains every write that was acknowledged before the call. Backup waits up to 10 s for a leader and uses a few MiB
// of memory. It yields to commands, so it can take 16 times as long on a busy cluster (see BackupOptions.FullSpeed). If
// a server's snapshot makes no progress for a few minutes, Backup asks the next server.
//
// If the connection is lost, Backup spends up to 45 s trying to reconnect, and then resumes where it stopped. If Backup
// returns an error, the output is incomplete and you must start a new backup. To abort a backup, cancel ctx; closing
// the Client does not abort it.
//
// Use BackupFile to write the backup to a file safely, and config.Config.Restore to initialize the first server
// of a new cluster from it.
func (c *Client) Backup(ctx context.Context, to io.Writer, o BackupOptions) (backup.Info, error) {
	return c.backupGroups(ctx, to, o, func(backup.Info) error { return nil })
}

// BackupFile is like Backup, but writes a file with backup.CreateFile. The file appears only when it is complete and
// durable. It replaces only an older backup of the same cluster and group, unless o.Force is set; otherwise the error
// matches backup.ErrExists.
//
// BackupFile then calls RecordBackup. If that fails, the backup is still good, so the failure goes to o.Notice.
func (c *Client) BackupFile(ctx context.Context, path string, o BackupOptions) (info backup.Info, err error) {
	create := backup.ReplaceFile
	accept := func(backup.Info) error { return nil }
	if !o.Force {
		create = backup.CreateFile
		accept = func(planned backup.Info) error { return backup.CheckReplace(path, planned) }
	}
	err = create(path, func(to io.Writer) (err error) {
		info, err = c.backupGroups(ctx, to, o, accept)
		return err
	})
	if err != nil {
		return backup.Info{}, err
	}
	if err := c.RecordBackup(ctx, info); err != nil {
		o.notify("the backup is complete, but the servers will not show it as the last good backup: %v", err)
	}
	return info, nil
}

// errHasShards ends a backup of the default group that nobody has asked for by name, before it has written anything.
var errHasShards = errors.New("client: the cluster has shards")

// backup backs up the client's group. accept can refuse the cluster before any server does work for the backup.
func (c *Client) backup(ctx context.Context, to io.Writer, o BackupOptions, accept func(raft.ClusterID) error) (backup.Info, error) {
	for began := time.Now(); ; {
		download, err := c.openBackup(ctx, o, accept)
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
func (c *Client) openBackup(ctx context.Context, o BackupOptions, accept func(raft.ClusterID) error) (*backupDownload, error) {
	sources, err := c.backupSources(ctx, o.Server)
	if err != nil {
		return nil, err
	}
	mayOmitShards := c.options.Group == 0
	if mayOmitShards && slices.ContainsFunc(sources, func(s backupSource) bool { return s.hasCatalog }) {
		return nil, errHasShards
	}
	if err := accept(sources[0].cluster); err != nil {
		return nil, err
	}
	var refused []error
	for i, s := range sources {
		download := &backupDownload{ctx: ctx, stream: &stream{client: c, address: s.address, cluster: s.cluster}, options: o}
		err := download.open(s.server)
		if err == nil && mayOmitShards {
			err = download.refuseShards()
		}
		if err == nil {
			return download, nil
		}
		if download.stream.close(); errors.Is(err, errHasShards) {
			return nil, err
		}
		refused = append(refused, fmt.Errorf("server %d at %s: %w", s.server, s.address, err))
		if ctx.Err() != nil {
			break
		}
		if i+1 < len(sources) && !errors.Is(err, ErrNoLeader) {
			o.notify("asking server %d, because the backup failed on %v", sources[i+1].server, refused[i])
		}
	}
	return nil, fmt.Errorf("client: the backup failed on every server: %w", errors.Join(refused...))
}

// backupDownload is an io.Reader for a backup that a server has opened. It fetches one part at a time.
type backupDownload struct {
	ctx     context.Context
	stream  *stream
	options BackupOptions
	forFeed bool // this is the snapshot of a feed, which another server can replace

	id         uint64    // the server's id for this backup
	offset     int64     // bytes received so far
	total      int64     // the estimated size of the backup
	unread     []byte    // the rest of the latest part, which Read has not returned yet
	err        error     // the error that ended the download
	nextPartAt time.Time // when the rate limit allows the next request
}

// open asks the server to start a backup. This takes as long as taking a snapshot.
func (d *backupDownload) open(server raft.ServerID) error {
	if !d.options.FullSpeed {
		if err := d.openWith(wire.MethodBackupOpenPaced, server); !isUnknownMethod(err) {
			return err
		}
		d.options.notify("server %d makes the backup at full speed, because its version cannot yield to commands", server)
	}
	err := d.openWith(wire.MethodBackupOpen, server)
	if isUnknownMethod(err) {
		return fmt.Errorf("the server's version does not support backups; update it or choose a different server: %w", err)
	}
	return err
}

func (d *backupDownload) openWith(method wire.Method, server raft.ServerID) error {
	request := wire.ClientRequest{Method: method, Group: d.stream.client.group(), History: d.options.History}
	var opened wire.ClientBackup
	ended := make(chan error, 1)
	go func() { ended <- d.stream.callAndDecode(d.ctx, request, &opened) }()
	what := "take a snapshot"
	if d.options.History {
		what = "execute and save the acknowledged writes"
	}
	for waited := backupNoticeInterval; ; waited += backupNoticeInterval {
		select {
		case err := <-ended:
			d.id = opened.Backup
			return err
		case <-time.After(backupNoticeInterval):
			d.options.notify("waiting for server %d to %s (%v so far)", server, what, waited)
		}
	}
}

// refuseShards returns errHasShards if the cluster has a catalog. Until it has opened the backup, a server may not have
// executed the entry that says so, for example after a restart.
func (d *backupDownload) refuseShards() error {
	var status wire.ClientStatus
	err := d.stream.callAndDecode(d.ctx, wire.ClientRequest{Method: wire.MethodStatus, Group: raft.DefaultGroup}, &status)
	if err == nil && slices.ContainsFunc(status.Groups, showsCatalog) {
		return errHasShards
	}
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
	resumeMax := backupResumeMax
	if d.forFeed {
		request.Method, resumeMax = wire.MethodFeedSnapshotRead, d.stream.client.dialTimeout()
	}
	ctx, cancel := context.WithTimeout(d.ctx, backupPartMax)
	defer cancel()
	for began := time.Now(); ; sleep(ctx, backupRetryPause) {
		response, err := d.stream.call(ctx, request)
		var remote *wire.RemoteError
		switch {
		case err == nil:
			return response.ClientBytes()
		case d.ctx.Err() != nil:
			return nil, context.Cause(d.ctx)
		case ctx.Err() != nil:
			return nil, fmt.Errorf("%w: after %d bytes, the server has sent nothing for %v: check its disk, or choose another server",
				ErrBackup, d.offset, backupPartMax)
		case errors.As(err, &remote), errors.Is(err, ErrResultTooLarge), errors.Is(err, ErrCluster):
			return nil, err
		case time.Since(began) >= resumeMax:
			return nil, fmt.Errorf("the connection was lost after %d bytes, and reconnecting failed: %w", d.offset, err)
		}
	}
}
