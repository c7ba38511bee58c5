package archive

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A piece is the part of the log that an archiver has stored with one write. It has no blocks if the group was idle.
type piece struct {
	owner
	start, end           client.LogPosition // the entry before the first block, and the last entry of the last block
	blocks               []raft.Block
	moments              []backup.Moment
	reach                time.Time // the log up to end has all writes acknowledged before this time; may be zero
	application, version string    // the program running on the server that supplied the entries
	// fullDue is the lowest index that the newest full backup should have. It is carried from piece to piece, so that
	// it survives a restart.
	fullDue raft.Index
	others  *groupEnds // may be nil

	// writer and number identify a piece that was read. They come from the name of its object.
	writer string
	number uint64
}

const (
	pieceMagic       = "oarlogp"
	pieceVersion     = 1
	pieceHeaderBytes = 16
	// pieceOtherBytesMax limits what a piece holds besides its blocks. The largest real parts, its moments and the ends of
	// other groups, stay far below it.
	pieceOtherBytesMax = 16 << 20
	// pieceBytesMax leaves room for pieceBytes of entries, and then for the largest block that a backup can hold.
	pieceBytesMax = 2<<30 + 2*pieceOtherBytesMax
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// pieceBody is the encoded form of a piece. Fields can be added, because readers ignore unknown ones.
type pieceBody struct {
	Cluster     []byte     `msgpack:"cluster"`
	Group       uint64     `msgpack:"group"`
	Start       [3]uint64  `msgpack:"start"` // index, term, chain hash
	Reach       int64      `msgpack:"reach,omitempty"`
	Application string     `msgpack:"application,omitempty"`
	Version     string     `msgpack:"version,omitempty"`
	FullDue     uint64     `msgpack:"full_due,omitempty"`
	Moments     []byte     `msgpack:"moments,omitempty"`
	Blocks      [][]byte   `msgpack:"blocks,omitempty"`
	Others      *groupEnds `msgpack:"others,omitempty"`
}

func (p *piece) encode() ([]byte, error) {
	b := pieceBody{
		Cluster: p.cluster[:], Group: uint64(p.group), Start: [3]uint64{uint64(p.start.Index), uint64(p.start.Term), p.start.Chain},
		Application: p.application, Version: p.version, FullDue: uint64(p.fullDue), Moments: backup.EncodeMoments(p.moments),
		Others: p.others,
	}
	if !p.reach.IsZero() {
		b.Reach = p.reach.UnixNano()
	}
	for _, block := range p.blocks {
		b.Blocks = append(b.Blocks, block.Bytes())
	}
	body, err := wire.EncodeClientValue(b)
	encoded := append(append(make([]byte, 0, pieceHeaderBytes+len(body)), pieceMagic...), pieceVersion)
	encoded = binary.BigEndian.AppendUint32(encoded, uint32(len(body)))
	encoded = binary.BigEndian.AppendUint32(encoded, crc32.Checksum(body, castagnoli))
	return append(encoded, body...), err
}

// readPiece reads and verifies the next piece. It returns io.EOF itself if there is none.
func readPiece(from io.Reader) (*piece, error) {
	var head [pieceHeaderBytes]byte
	if _, err := io.ReadFull(from, head[:]); err != nil {
		return nil, err
	}
	if string(head[:len(pieceMagic)]) != pieceMagic {
		return nil, errors.New("it is not a piece of a log")
	}
	if version := head[len(pieceMagic)]; version != pieceVersion {
		// Read to the end to verify the compressed frame's checksum. That distinguishes a damaged version byte from a newer format.
		if _, err := io.Copy(io.Discard, from); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("%w: format %d, but this version reads %d", backup.ErrVersion, version, pieceVersion)
	}
	var body bytes.Buffer // the length may be corrupt, so the buffer grows only as data arrives
	size := int64(binary.BigEndian.Uint32(head[8:]))
	for left := size; left > 0; left = size - int64(body.Len()) {
		if isImpossibleLength(size, body.Bytes()) {
			return nil, fmt.Errorf("a piece has an impossible length, %d", size)
		}
		if _, err := io.CopyN(&body, from, min(left, int64(max(body.Len(), windowBytes)))); errors.Is(err, io.EOF) {
			return nil, io.ErrUnexpectedEOF
		} else if err != nil {
			return nil, err
		}
	}
	if got, want := crc32.Checksum(body.Bytes(), castagnoli), binary.BigEndian.Uint32(head[12:]); got != want {
		return nil, fmt.Errorf("a piece has checksum %08x, want %08x", got, want)
	}
	return decodePiece(body.Bytes())
}

// isImpossibleLength reports whether a body cannot have the given size, if it begins with the shorter prefix. A few
// compressed bytes can stand for gigabytes, so a reader must notice that before the data ends.
func isImpossibleLength(size int64, prefix []byte) bool {
	if _, err := wire.PruneValue(prefix); err == nil {
		return true // The body is complete, so the rest belongs to other pieces.
	}
	return size > pieceBytesMax || wire.BytesOutsideBlocks(prefix) > pieceOtherBytesMax
}

func decodePiece(body []byte) (p *piece, err error) {
	var b pieceBody
	if err := wire.DecodeClientValue(body, &b); err != nil {
		return nil, errors.New(err.Error()) // not wrapped: it may match io.EOF
	}
	if len(b.Cluster) != len(raft.ClusterID{}) {
		return nil, errors.New("a piece has an invalid cluster id")
	}
	start := client.LogPosition{Index: raft.Index(b.Start[0]), Term: raft.Term(b.Start[1]), Chain: b.Start[2]}
	p = &piece{
		owner: owner{raft.ClusterID(b.Cluster), raft.GroupID(b.Group)}, start: start, end: start,
		application: b.Application, version: b.Version, fullDue: raft.Index(b.FullDue), others: b.Others,
	}
	if b.Reach != 0 {
		p.reach = time.Unix(0, b.Reach).UTC()
	}
	for _, encoded := range b.Blocks {
		block, err := raft.ParseBlock(encoded)
		if err != nil {
			return nil, err
		}
		if block.Group() != p.group || block.First() != p.end.Index+1 || block.Chain() != p.end.Chain {
			return nil, fmt.Errorf("entry %d does not continue the log after entry %d", block.First(), p.end.Index)
		}
		p.blocks = append(p.blocks, block)
		p.end = client.LogPosition{Index: block.Next() - 1, Term: block.Term(), Chain: block.ChainAfter()}
	}
	p.moments, err = backup.DecodeMoments(b.Moments)
	return p, err
}
