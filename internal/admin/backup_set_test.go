package admin

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
)

// sourceOf returns a source that writes content, and then ends with failure.
func sourceOf(content []byte, failure error) partSource {
	return func(to io.Writer) (backup.Info, error) {
		_, err := to.Write(content)
		return backup.Info{Bytes: int64(len(content))}, cmp.Or(err, failure)
	}
}

func TestPartHasTheBytesAndTheErrorOfItsSource(t *testing.T) {
	for _, size := range []int{0, 1, setBufferBytes, setBufferBytes + 1, 2*setBufferBytes + 2} {
		for _, failure := range []error{nil, io.EOF, errors.New("the server has gone")} {
			content, got := bytes.Repeat([]byte("abc"), size)[:size], []byte{}
			err := withPart(sourceOf(content, failure), func(part *setPart) error {
				require.Equal(t, size <= setBufferBytes, part.expiry() == nil, "only an unfinished backup can expire")
				for got = append(got, part.buffer.Bytes()...); !part.isLast; got = append(got, part.buffer.Bytes()...) {
					if err := part.readMore(); err != nil {
						return err
					}
				}
				require.EqualValues(t, size, part.info.Bytes)
				require.True(t, bytes.Equal(content, got), "%d bytes", size)
				return nil
			})
			require.Equal(t, failure, err)
		}
	}
}

func TestNothingFollowsAnIncompleteGroup(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, fail := context.WithCancelCause(t.Context())
		set, err := backup.NewSetWriter(io.Discard, raft.ClusterID{1}, []raft.GroupID{1, 2})
		require.NoError(t, err)
		d, gone := &setDownload{output: make(chan struct{}, 1), set: set}, errors.New("the server has gone")
		err = withPart(sourceOf(make([]byte, 2*setBufferBytes), gone), func(part *setPart) error {
			return d.withOutput(ctx, nil, func() error {
				_, err := d.writePart(part)
				return err
			})
		})
		require.ErrorIs(t, err, gone)
		time.AfterFunc(time.Hour, func() { fail(gone) })
		require.ErrorIs(t, d.withOutput(ctx, nil, func() error { return errors.New("the set was used") }), gone)
	})
}

func TestGroupStopsWaitingForTheOutputBeforeItsBackupExpiresOnANarrowLink(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const partBytes, bytesPerSecond, expiry = 1 << 20, 125_000, time.Minute
		requested := time.Now()
		time.Sleep(setGroupsAtOnce * partBytes * time.Second / bytesPerSecond)
		d := &setDownload{output: make(chan struct{})}
		err := withPart(sourceOf(make([]byte, 2*setBufferBytes), nil), func(part *setPart) error {
			return d.withOutput(t.Context(), part.expiry(), func() error { return nil })
		})
		require.ErrorIs(t, err, errOutputBusy)
		require.Less(t, time.Since(requested), expiry)
	})
}
