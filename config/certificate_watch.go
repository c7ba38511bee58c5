package config

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"time"
)

const (
	// certificateLookInterval is how often a server looks at its TLS files when nobody connects.
	certificateLookInterval = 10 * time.Second
	// certificatePatience is how long files that are being replaced may be at odds before it is said.
	certificatePatience = 5 * time.Second
)

// certificateWatch tells what an operator should know of a server's certificates.
type certificateWatch struct {
	files  *tlsFiles
	tell   func(name string, trouble error) // nil: it is over. It tells what is new
	ends   func(name string, at time.Time)  // told when certificates expire; may be nil
	logger *slog.Logger

	mu   sync.Mutex
	used *credentials // that the log knows of
}

// run looks until stop is closed, and then closes done.
func (w *certificateWatch) run(stop <-chan struct{}, done chan<- struct{}) {
	defer close(done)
	ticker := time.NewTicker(certificateLookInterval)
	defer ticker.Stop()
	for {
		w.look()
		select {
		case <-ticker.C:
		case <-stop:
			return
		}
	}
}

// look reads the files and tells what has changed.
func (w *certificateWatch) look() {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := w.files
	f.looking.Lock()
	f.look()
	used, now, unused := f.used.Load(), f.now(), f.unused(certificatePatience)
	f.looking.Unlock()
	if used != w.used {
		w.logger.Info("certificates in use",
			"certificate", f.names.Certificate, "expires", date(earliest(used.pair.chain).NotAfter),
			"authorities", f.names.Authorities, "authorities_expire", date(earliest(used.trust.certs).NotAfter))
		w.used = used
	}
	if w.ends != nil {
		w.ends("tls.certificate", earliest(used.pair.chain).NotAfter)
		w.ends("tls.authorities", earliest(current(used.trust.certs)).NotAfter)
	}
	w.tell("tls.client_address", f.owner.closed)
	w.tell("tls.files", errors.Join(unused...))
	faults := f.owner.faults(used.pair, used.trust, now)
	for i, err := range faults {
		faults[i] = fmt.Errorf("%s: %w", f.names.Certificate, err)
	}
	w.tell("tls.certificate", errors.Join(faults...))
	var ends error
	if !now.After(earliest(used.pair.chain).NotAfter) { // else it is a fault
		ends = endOf(f.names.Certificate, used.pair.chain, now, "replace the certificate and its key (no restart is "+
			"needed)")
	}
	w.tell("tls.certificate.end", ends)
	w.tell("tls.authorities.end", endOf(f.names.Authorities, current(used.trust.certs), now,
		"add a new authority to the file on all servers and clients, then sign certificates with it; or remove "+
			"this authority if no certificate needs it"))
}

// expiryMarks are when the end of a certificate is told: so long before it, but not before this part of its life is
// left. Certificates that live for a day or for 90 days are renewed when a third or a half of that is left, and say
// nothing while that works.
var expiryMarks = []struct {
	before time.Duration
	part   time.Duration
}{
	{24 * time.Hour, 48}, {7 * 24 * time.Hour, 12}, {30 * 24 * time.Hour, 4},
}

// endOf tells that one of the certificates of a file ends soon, or has ended. The text changes at each mark and not
// in between.
func endOf(file string, certs []*x509.Certificate, now time.Time, remedy string) error {
	c := earliest(certs)
	left := c.NotAfter.Sub(now)
	if left < 0 {
		return fmt.Errorf("%s: %s has expired: it was valid until %s; %s", file, nameOf(c), date(c.NotAfter), remedy)
	}
	for _, m := range expiryMarks {
		if mark := min(m.before, c.NotAfter.Sub(c.NotBefore)/m.part); left <= mark {
			return fmt.Errorf("%s: %s expires on %s, in less "+
				"than %s; %s", file, nameOf(c), date(c.NotAfter), inWords(mark), remedy)
		}
	}
	return nil
}

// earliest is the certificate that ends first.
func earliest(certs []*x509.Certificate) *x509.Certificate {
	first := certs[0]
	for _, c := range certs {
		if c.NotAfter.Before(first.NotAfter) {
			first = c
		}
	}
	return first
}

// current leaves out authorities that were renewed under the same name.
func current(certs []*x509.Certificate) (kept []*x509.Certificate) {
	for _, c := range certs {
		renewed := false
		for _, other := range certs {
			renewed = renewed || other.NotAfter.After(c.NotAfter) && bytes.Equal(other.RawSubject, c.RawSubject)
		}
		if !renewed {
			kept = append(kept, c)
		}
	}
	return kept
}

func inWords(d time.Duration) string {
	switch day := 24 * time.Hour; {
	case d >= 2*day:
		return strconv.Itoa(int((d+day/2)/day)) + " days"
	case d == day:
		return "1 day"
	case d >= time.Minute:
		return formatDuration(d.Round(time.Minute))
	}
	return formatDuration(d.Round(time.Second))
}
