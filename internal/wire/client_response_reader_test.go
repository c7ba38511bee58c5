package wire

import (
	"bytes"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// slicedReader returns at most size bytes from each Read.
type slicedReader struct {
	io.Reader
	size int
}

func (r slicedReader) Read(p []byte) (int, error) { return r.Reader.Read(p[:min(len(p), r.size)]) }

func nextResponse(t require.TestingT, r *ResponseReader) ClientResponse {
	for {
		response, ok, err := r.Next()
		require.NoError(t, err)
		if ok {
			return response
		}
		require.NoError(t, r.Fill())
	}
}

func TestResponsesAfterADroppedResultAreIntact(t *testing.T) {
	slowtest.Mark(t)
	const limit = 1000
	rapid.Check(t, func(t *rapid.T) {
		sizes := rapid.SliceOfN(rapid.SampledFrom([]int{0, limit - 10, 70_000, 600_000}), 1, 6).Draw(t, "sizes")
		stream := AppendClientTrue(nil, 0)
		var lengths []int
		for i, size := range sizes {
			before := len(stream)
			if i%2 == 0 {
				stream = AppendClientIndexed(stream, uint32(i), raft.Index(i+1), make([]byte, size))
			} else { // many small values instead of a large one
				var err error
				stream, err = AppendClientValue(stream, uint32(i), map[string]any{"all": make([]struct{ Abcdef int }, size/10)})
				require.NoError(t, err)
			}
			lengths = append(lengths, len(stream)-before)
		}
		r := NewResponseReader(slicedReader{bytes.NewReader(stream), rapid.IntRange(100, 100_000).Draw(t, "read")}, limit)
		nextResponse(t, r)
		for i, length := range lengths {
			response := nextResponse(t, r)
			require.EqualValues(t, i, response.ID)
			if length <= limit+responseBytesMin {
				require.Zero(t, response.DroppedBytes)
				require.Len(t, response.Result, length-4)
				continue
			}
			require.EqualValues(t, length, response.DroppedBytes)
			if i%2 == 0 {
				require.EqualValues(t, i+1, response.Index)
			}
		}
		require.Less(t, len(r.messages.buf), 300_000, "a dropped result is not buffered")
	})
}

func TestOnlyTheFirstResponseHasALimitByDefault(t *testing.T) {
	large := AppendClientBytes(nil, 1, make([]byte, helloBytesMax+1))
	r := NewResponseReader(bytes.NewReader(large), 0)
	require.Positive(t, nextResponse(t, r).DroppedBytes)

	r = NewResponseReader(bytes.NewReader(append(AppendClientTrue(nil, 0), large...)), 0)
	nextResponse(t, r)
	require.Greater(t, len(nextResponse(t, r).Result), helloBytesMax)
}

func TestHugeMessageThatIsNotAResultIsMalformed(t *testing.T) {
	r := NewResponseReader(bytes.NewReader([]byte{0x94, 1, 1, 0x93, 1, 0xdb, 0x7f, 0, 0, 0}), 0)
	require.NoError(t, r.Fill())
	_, _, err := r.Next()
	require.ErrorIs(t, err, ErrMalformed)
}
