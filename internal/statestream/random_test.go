package statestream

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// upTo returns a number from 1 to 1<<bits, more often a small one.
func upTo(r *rand.Rand, bits int) int { return 1 + r.IntN(1<<r.IntN(bits+1)) }

// streamOf is the oracle.
func streamOf(state []byte) []byte {
	stream := binary.BigEndian.AppendUint64(bytes.Clone(state), uint64(len(state)))
	return binary.BigEndian.AppendUint32(stream, crc32.Checksum(state, castagnoli))
}

// writeInPieces reuses its buffer, as a state machine may.
func writeInPieces(r *rand.Rand, w io.Writer, state []byte) error {
	var buffer []byte
	for len(state) > 0 {
		buffer = append(buffer[:0], state[:min(len(state), upTo(r, 8)-1)]...)
		n, err := w.Write(buffer)
		if err != nil {
			return err
		}
		state = state[n:]
	}
	return nil
}

// A member requests chunks anywhere in its window, and repeats those whose answers were lost.
func TestSenderAnswersEveryRequestInTheWindowWithAnySizes(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	bubble.Test(t, func(t *testing.T) {
		for range 200 {
			window, chunkBytesMax, s := upTo(r, 7), upTo(r, 5), NewSender()
			s.aheadBytes = int64(chunkBytesMax + upTo(r, 6))
			s.ringBytes = int64(window) + s.aheadBytes
			state, writer, produced := randomState(upTo(r, 10)), rand.New(rand.NewPCG(r.Uint64(), 0)), make(chan error, 1)
			go func() { produced <- s.Produce(func(w io.Writer) error { return writeInPieces(writer, w, state) }) }()
			fetchAtRandom(t, r, s, streamOf(state), window, chunkBytesMax)
			require.NoError(t, <-produced)
		}
	})
}

func fetchAtRandom(t *testing.T, r *rand.Rand, s *Sender, stream []byte, window, chunkBytesMax int) {
	want := Progress{Started: true}
	for lacking := 0; lacking < len(stream); {
		offset, bytesMax := lacking+r.IntN(2)*r.IntN(window), 1+r.IntN(chunkBytesMax)
		if r.IntN(2) == 0 {
			synctest.Wait() // The writer gets as far ahead as it may.
		}
		chunk, last, err := s.Chunk(int64(offset), bytesMax)
		require.NoError(t, err)
		end := min(offset+bytesMax, len(stream))
		require.True(t, bytes.Equal(stream[min(offset, end):end], chunk), "the chunk at %d", offset)
		require.Equal(t, end == len(stream), last)
		clear(chunk)
		if offset < end {
			want.Offset, want.Sent = max(want.Offset, int64(end)), want.Sent || last
		}
		require.Equal(t, want, s.Progress())
		if offset == lacking && r.IntN(3) > 0 {
			lacking = end
		}

		// A request that was under way for long may be refused, but must not get other bytes.
		if late := r.IntN(lacking + 1); late < lacking {
			if chunk, _, err := s.Chunk(int64(late), 1); err == nil {
				require.Equal(t, stream[late:late+1], chunk)
			}
		}
	}
}

func TestReceiverPassesOnExactlyAnIntactStreamWithAnySizes(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	bubble.Test(t, func(t *testing.T) {
		for range 300 {
			state, receiver := randomState(upTo(r, 9)), NewReceiver()
			receiver.queuedBytesMax = upTo(r, 7)
			stream := streamOf(state)
			switch at := r.IntN(len(stream)); r.IntN(8) {
			case 0:
				stream[at] ^= 1 << r.IntN(8)
			case 1:
				stream = slices.Delete(stream, at, at+1+r.IntN(len(stream)-at))
			case 2:
				stream = slices.Concat(stream[:at+1], stream[r.IntN(at+1):])
			}
			receiveAtRandom(t, r, receiver, state, stream)
		}
	})
}

func receiveAtRandom(t *testing.T, r *rand.Rand, receiver *Receiver, state, stream []byte) {
	var read []byte
	reader, ended := rand.New(rand.NewPCG(r.Uint64(), 0)), make(chan error, 1)
	go func() {
		var err error
		for n := 0; err == nil; {
			buffer := make([]byte, upTo(reader, 6))
			n, err = receiver.Read(buffer)
			read = append(read, buffer[:n]...)
		}
		ended <- err
	}()
	for rest := stream; len(rest) > 0; {
		n, err := receiver.Write(bytes.Clone(rest[:min(len(rest), upTo(r, 6)-1)]))
		require.NoError(t, err)
		rest = rest[n:]
		require.EqualValues(t, len(stream)-len(rest), receiver.Received())
	}
	if !bytes.Equal(stream, streamOf(state)) {
		require.Error(t, receiver.Verify())
		receiver.Close(io.ErrClosedPipe)
		require.ErrorIs(t, <-ended, io.ErrClosedPipe)
		return
	}
	require.NoError(t, receiver.Verify())
	if r.IntN(2) == 0 {
		synctest.Wait()
		require.Empty(t, ended, "the end must wait for Release")
	}
	receiver.Release()
	require.Equal(t, io.EOF, <-ended)
	require.Equal(t, state, append(read, receiver.LastByte()))
}
