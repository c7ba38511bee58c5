package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
)

// completionFunc adapts a function to client.Completion.
type completionFunc func(result []byte, err error)

func (d completionFunc) Complete(result []byte, err error) { d(result, err) }

func TestCompletionRunsOnceAndMaySubmitAnotherCall(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1", "s2", "s3"}, Dial: f.Dial})
		answers := make(chan string, 8)
		_, err := c.Submit(client.OpPropose, []byte("first"), completionFunc(func(result []byte, err error) {
			answers <- fmt.Sprint(string(result), err)
			_, err = c.Submit(client.OpPropose, []byte("second"), completionFunc(func(result []byte, err error) {
				answers <- fmt.Sprint(string(result), err)
			}))
			if err != nil {
				answers <- err.Error()
			}
		}))
		require.NoError(t, err)
		require.Equal(t, "done first<nil>", <-answers)
		require.Equal(t, "done second<nil>", <-answers)
		require.Equal(t, 1, f.count("first"))
		require.Equal(t, 1, f.count("second"))
		require.Empty(t, answers)
	})
}

func TestCancelledSubmitFailsWithTheCause(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		f.leader = "nobody"
		c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		answers := make(chan error, 2)
		h, err := c.Submit(client.OpPropose, []byte("a"), completionFunc(func(_ []byte, err error) { answers <- err }))
		require.NoError(t, err)
		enough := errors.New("enough")
		require.NoError(t, c.Cancel(h, enough))
		require.ErrorIs(t, <-answers, enough)
		require.NoError(t, c.Cancel(h, enough), "it has ended")
		require.Empty(t, answers)
	})
}

func TestCloseCompletesSubmittedCalls(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		f.leader = "nobody"
		c, err := client.New(client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		require.NoError(t, err)
		answers := make(chan error, 2)
		answer := completionFunc(func(_ []byte, err error) { answers <- err })
		_, err = c.Submit(client.OpQuery, []byte("a"), answer)
		require.NoError(t, err)
		require.NoError(t, c.Close())
		require.ErrorIs(t, <-answers, client.ErrClosed)
		_, err = c.Submit(client.OpQuery, []byte("a"), answer)
		require.NoError(t, err)
		require.ErrorIs(t, <-answers, client.ErrClosed)
	})
}

func TestSecondCloseDoesNotRunCompletionsAgain(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		f.leader = "nobody"
		c, err := client.New(client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		require.NoError(t, err)
		answers := make(chan error, 3)
		_, err = c.Submit(client.OpQuery, []byte("a"), completionFunc(func(_ []byte, err error) { answers <- err }))
		require.NoError(t, err)
		require.NoError(t, c.Close())
		require.NoError(t, c.Close())
		require.ErrorIs(t, <-answers, client.ErrClosed)
		require.Empty(t, answers)
	})
}

func TestSubmitRejectsInvalidArguments(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		_, err := c.Submit(client.OpPropose, []byte("a"), nil)
		require.ErrorIs(t, err, client.ErrMalformed)
		_, err = c.Submit(77, nil, completionFunc(func([]byte, error) {}))
		require.ErrorIs(t, err, client.ErrMalformed)
	})
}

func TestPanicInACompletionDoesNotAffectOtherCalls(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1", "s2", "s3"}, Dial: f.Dial})
		_, err := c.Submit(client.OpPropose, []byte("a"), completionFunc(func([]byte, error) { panic("a completion that panics") }))
		require.NoError(t, err)
		result, err := c.Propose(t.Context(), []byte("b"))
		require.NoError(t, err)
		require.Equal(t, "done b", string(result))
	})
}

func TestSubmitReturnsErrBusyAboveItsByteLimit(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		f.leader = "nobody"
		c, err := client.New(client.Options{Servers: []string{"s1"}, Dial: f.Dial, SubmittedBytesMax: 10_000})
		require.NoError(t, err)
		begun, ended := 0, make(chan error, 100)
		answer := completionFunc(func(_ []byte, err error) { ended <- err })
		first, err := c.Submit(client.OpPropose, make([]byte, 20_000), answer)
		require.NoError(t, err, "a call above the limit is accepted if it is alone")
		_, err = c.Submit(client.OpQuery, nil, answer)
		require.ErrorIs(t, err, client.ErrBusy)
		require.NoError(t, c.Cancel(first, errors.New("enough")))
		require.Error(t, <-ended)
		for err = nil; err == nil; begun++ {
			_, err = c.Submit(client.OpPropose, make([]byte, 1000), answer)
		}
		require.ErrorIs(t, err, client.ErrBusy)
		require.Equal(t, 8, begun, "seven of 1,256 bytes fit, and the eighth is refused")
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err = c.Propose(ctx, []byte("a"))
		require.ErrorIs(t, err, client.ErrNotSent, "the limit does not apply to blocking calls")
		require.NoError(t, c.Close())
		require.Len(t, ended, 7)
	})
}
