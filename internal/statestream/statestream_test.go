package statestream

import (
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
)

const chunkBytes = 1 << 20

func randomState(size int) []byte {
	state := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(state) // It never fails.
	return state
}

// produce streams state, and returns a channel with the result.
func produce(s *Sender, state []byte, failure error) <-chan error {
	done := make(chan error, 1)
	go func() {
		done <- s.Produce(func(w io.Writer) error {
			_, err := w.Write(state)
			return errors.Join(err, failure)
		})
	}()
	return done
}

func TestStreamArrivesWholeInChunksOfAnySize(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, size := range []int{1, 12, 13, 14, 100, chunkBytes - trailerBytes, ringBytes + aheadBytes + 7} {
		state, sender, receiver := randomState(size), NewSender(), NewReceiver()
		produced, read := produce(sender, state, nil), make(chan []byte, 1)
		go func() {
			all, _ := io.ReadAll(receiver) // An error shows as a wrong result.
			read <- append(all, receiver.LastByte())
		}()
		for offset, last := int64(0), false; !last; {
			bytesMax := 1 + r.IntN(min(size, chunkBytes))
			if size == chunkBytes-trailerBytes {
				bytesMax = chunkBytes
			}
			var chunk []byte
			var err error
			chunk, last, err = sender.Chunk(offset, bytesMax)
			require.NoError(t, err)
			require.NotEmpty(t, chunk)
			_, err = receiver.Write(chunk)
			require.NoError(t, err)
			offset += int64(len(chunk))
		}
		require.NoError(t, <-produced)
		require.NoError(t, receiver.Verify())
		receiver.Release()
		require.True(t, string(state) == string(<-read), "%d bytes", size)
	}
}

func TestSenderKeepsTheWindowAndNoMore(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		state, s := randomState(2*ringBytes), NewSender()
		produced := produce(s, state, nil)
		synctest.Wait()
		require.Empty(t, s.ring, "nobody has asked yet")
		const highest = WindowBytes + 5
		_, _, err := s.Chunk(highest, chunkBytes)
		require.NoError(t, err)
		synctest.Wait()
		chunk, _, err := s.Chunk(highest-WindowBytes+1, 100)
		require.NoError(t, err)
		require.Equal(t, state[6:106], chunk)
		for _, offset := range []int64{0, 3 * ringBytes} {
			_, _, err = s.Chunk(offset, 100)
			require.ErrorContains(t, err, "cannot continue")
		}
		s.Close(io.ErrClosedPipe)
		require.ErrorIs(t, <-produced, io.ErrClosedPipe)
	})
}

func TestFailedSnapshotGetsNoTrailer(t *testing.T) {
	s := NewSender()
	produced := produce(s, randomState(100), io.ErrNoProgress)
	s.Request(0, chunkBytes)
	require.ErrorIs(t, <-produced, io.ErrNoProgress)
	require.False(t, s.Request(0, chunkBytes))
}

func TestReceiverHoldsBackTheLastByteAndDetectsEveryChange(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := NewSender()
		produce(s, randomState(30), nil)
		whole, _, err := s.Chunk(0, chunkBytes)
		require.NoError(t, err)
		receive := func(stream []byte) *Receiver {
			r := NewReceiver()
			_, err := r.Write(stream)
			require.NoError(t, err)
			return r
		}
		for k := range whole {
			require.Error(t, receive(whole[:k]).Verify())
			whole[k] ^= 1
			require.Error(t, receive(whole).Verify())
			whole[k] ^= 1
		}
		r := receive(whole)
		require.NoError(t, r.Verify())
		go func() {
			synctest.Wait()
			r.Close(io.ErrClosedPipe)
		}()
		read, err := io.ReadAll(r)
		require.ErrorIs(t, err, io.ErrClosedPipe)
		require.Len(t, read, 29)
	})
}
