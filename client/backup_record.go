package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/wire"
)

// RecordBackup reports to the cluster that a backup has been verified and stored durably. Every server then shows
// info.Taken as the time of the group's last good backup (GroupStatus.LastBackup), also after a restart. Servers ignore
// the report if they know of a newer backup. BackupFile calls RecordBackup; call it yourself if you store the output of
// Backup in another way. For a backup set, it reports each group.
//
// The call succeeds if at least one server has stored the report. Servers that were unreachable get it from the others.
// The error matches errors.ErrUnsupported if all servers that responded are too old. The call is safe to retry.
func (c *Client) RecordBackup(ctx context.Context, info backup.Info) error {
	if len(info.Parts) > 0 {
		return c.recordSet(ctx, info)
	}
	if group := info.Snapshot.Group; group != 0 && group != c.group() {
		return fmt.Errorf("client: cannot record a backup of group %d with a client of group %d: set Options.Group", group, c.group())
	}
	if info.Cluster.IsZero() || info.Last == 0 || info.Taken.Unix() <= 0 {
		return errors.New("client: cannot record a backup without Info.Cluster, Info.Last and Info.Taken")
	}
	servers, err := c.workingServers(ctx)
	if err != nil {
		return fmt.Errorf("client: cannot record the backup: %w", err)
	}
	failures := make([]error, len(servers))
	var running sync.WaitGroup
	for i, s := range servers {
		running.Go(func() {
			if err := c.recordBackupAt(ctx, s.address, info); err != nil {
				failures[i] = fmt.Errorf("server %d at %s: %w", s.server, s.address, err)
			}
		})
	}
	running.Wait()
	switch {
	case slices.Contains(failures, nil):
		return nil
	case !slices.ContainsFunc(failures, func(err error) bool { return !isUnknownMethod(err) }):
		return fmt.Errorf("client: the servers' version cannot record the time of the last backup; upgrade them: %w", errors.ErrUnsupported)
	}
	return fmt.Errorf("client: no server has recorded the backup: %w", errors.Join(failures...))
}

func (c *Client) recordBackupAt(ctx context.Context, address string, info backup.Info) error {
	ctx, cancel := context.WithTimeout(ctx, c.dialTimeout()+streamSilenceMax) // a server with a hung disk still answers pings
	defer cancel()
	server := stream{client: c, address: address, cluster: info.Cluster}
	defer server.close()
	_, err := server.call(ctx, wire.ClientRequest{
		Method: wire.MethodBackupRecord, Group: c.group(), BackupIndex: info.Last, BackupTime: info.Taken.UnixNano(),
	})
	return err
}
