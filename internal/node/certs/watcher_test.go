package certs

import (
	"crypto/x509"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

func TestClientLogsEachStepTowardsTheExpiryOnceAndThenTheRenewal(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newServerFixture(t)
		s.installPair(s.sign(func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Now(), time.Now().Add(48*time.Minute) }))
		files, err := Open(s.names, Owner{}, func(_ string, err error) error { return err })
		require.NoError(t, err)
		var log strings.Builder
		stop, done := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(done)
			LogProblems(files, slog.New(slog.NewTextHandler(&log, nil)), stop)
		}()
		time.Sleep(50 * time.Minute)
		s.installPair(s.sign())
		time.Sleep(time.Minute)
		close(stop)
		<-done
		steps := regexp.MustCompile(`in less than \w+|has expired|no longer applies" name=tls.certificate\n`).FindAllString(log.String(), -1)
		require.Equal(t, []string{
			"in less than 12m", "in less than 4m", "in less than 1m", "has expired", "no longer applies\" name=tls.certificate\n",
		}, steps, log.String())
	})
}
