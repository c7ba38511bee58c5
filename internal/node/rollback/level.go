package rollback

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"hash/crc32"
	"io"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// A group refuses a backup of a higher level (design/upgrades.md#levels). The key-value store has the same state at
// levels 1 and 2, so the command, which knows that store, converts its backups before a server sees them.

// IsBelowLevel2 reports whether the servers that answer show group 1 below level 2. No shard has a higher level than group 1.
func IsBelowLevel2(ctx context.Context, c *client.Client) (below bool) {
	for _, answer := range admin.Of(c.Group(raft.DefaultGroup)).Servers().Survey(ctx) {
		if answer.Err != nil || answer.Replica().Witness {
			continue
		}
		if answer.Replica().Upgrade.Level >= 2 {
			return false
		}
		below = true
	}
	return below
}

// Lowered is one group's backup, converted to level 1. It has no entries. Close deletes it.
type Lowered struct {
	// Parts has the description of the original file, but can open only the converted group.
	Parts *backup.Parts
	io.Closer
}

// Lower converts a group's state after the entry until to level 1. It returns nil, and leaves machine unused, unless that
// state has level 2. machine must be empty, and must work the same at both levels.
func Lower(parts *backup.Parts, group raft.GroupID, until raft.Index, machine statemachine.StateMachine, scratch string) (_ *Lowered, err error) {
	part, info := parts.Open(group)
	if level, err := levelAt(part, until); err != nil || level != 2 {
		return nil, err
	}
	openState := func() (io.Reader, error) { return openPart(part) }
	if until > info.Snapshot.Index {
		replayed, err := offline.NewScratchFile(scratch)
		if err != nil {
			return nil, err
		}
		defer replayed.Close() //nolint:errcheck // Its content has been read by then.
		if info, err = server.Replay(part, until, machine, replayed); err != nil {
			return nil, err
		}
		size := info.Snapshot.Size
		openState = func() (io.Reader, error) { return io.NewSectionReader(replayed, 0, size), nil }
	}
	file, err := offline.NewScratchFile(scratch)
	if err != nil {
		return nil, err
	}
	info.Last = until
	lowered := &Lowered{Closer: file}
	if info, err = writeAtLevel1(file, info, openState); err == nil {
		lowered.Parts, err = backup.OpenParts(file, info.Bytes)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	lowered.Parts.Info = parts.Info
	return lowered, nil
}

func openPart(part *io.SectionReader) (*backup.Reader, error) {
	return backup.NewReader(bufio.NewReader(io.NewSectionReader(part, 0, part.Size())))
}

// levelAt returns the level of a backup's state after the entry until.
func levelAt(part *io.SectionReader, until raft.Index) (uint64, error) {
	r, err := openPart(part)
	if err != nil {
		return 0, err
	}
	head, err := io.ReadAll(io.LimitReader(r, wire.AppliedBytesMax))
	var needs wire.ReplayNeeds
	needs.Start(head)
	for next := r.Info().Snapshot.Index + 1; err == nil && next <= until; {
		var b raft.Block
		if b, err = r.Next(); err == nil {
			err = needs.Add(b.Clip(next, until+1))
			next = b.Next()
		}
	}
	return needs.ActiveLevel(), err
}

// writeAtLevel1 writes a backup of a state. It reads the state twice, because a backup begins with the state's checksum.
func writeAtLevel1(to io.Writer, info backup.Info, openState func() (io.Reader, error)) (_ backup.Info, err error) {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	if info.Snapshot.Size, err = copyAtLevel1(sum, openState); err != nil {
		return info, err
	}
	info.Snapshot.Checksum, info.Moments = sum.Sum32(), nil
	w, err := backup.NewWriter(to, info)
	if err != nil {
		return info, err
	}
	if _, err := copyAtLevel1(w, openState); err != nil {
		return info, err
	}
	return w.Close()
}

// copyAtLevel1 copies a snapshot stream without its sessions, which a rollback closes anyway.
func copyAtLevel1(to io.Writer, openState func() (io.Reader, error)) (int64, error) {
	state, err := openState()
	if err != nil {
		return 0, err
	}
	buffered := bufio.NewReader(state)
	at, _, err := apply.ReadHeader(buffered)
	if err != nil {
		return 0, err
	}
	// A typed machine may have taken the store's name. Its state depends on the level, so the group must refuse it.
	if len(at.Rules.Schema) == 0 && at.Rules.Initial == wire.InitialAbsent {
		at.Rules.Level = 1
	}
	var header bytes.Buffer
	if err := apply.WriteHeader(&header, at, nil); err != nil {
		return 0, err
	}
	return io.Copy(to, io.MultiReader(&header, buffered))
}
