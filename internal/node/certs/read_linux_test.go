package certs

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestKeyFromAPipeServesEveryReaderAndIsNoFailedRenewal(t *testing.T) {
	s := newServerFixture(t)
	pair := s.sign()
	s.installPair(pair)
	pipeKey := func(content []byte) *os.File {
		from, to, err := os.Pipe()
		require.NoError(t, err)
		_, err = to.Write(content)
		require.NoError(t, err)
		require.NoError(t, to.Close())
		s.names.Key = fmt.Sprint("/dev/fd/", from.Fd())
		return from
	}
	pipe := pipeKey(pair.KeyPEM)
	s.requirePresented(pair, s.open().ForServers(), s.open().latest().dial)
	watcher := s.newWatcher()
	for range 2 {
		require.Empty(t, s.checkAfter(watcher, time.Minute))
	}

	require.NoError(t, pipe.Close())
	defer pipeKey(nil).Close()
	_, err := Open(s.names, Owner{}, keepError)
	require.Error(t, err, "another pipe with the same number has no key")
}
