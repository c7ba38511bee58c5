package certs

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/text/units"
)

const (
	// checkInterval is how often a server checks its TLS files, even if no peer connects.
	checkInterval = 10 * time.Second
	// renewalGrace is how long replaced files may be inconsistent before that is reported as a problem.
	renewalGrace = 5 * time.Second
)

// Watcher reports problems with a server's certificates to the operator.
type Watcher struct {
	Files *Files
	// SetProblem receives the state of each named problem at every check; nil means that the problem is absent.
	SetProblem func(name string, problem error)
	// SetExpiry receives the expiry times of the certificate and of the authorities.
	SetExpiry func(name string, at time.Time)
	// SetLifetime receives the total validity periods of the certificate and of the authorities. It may be nil.
	SetLifetime func(name string, lifetime time.Duration)
	Logger      *slog.Logger

	mu     sync.Mutex
	logged *credentials // the credentials that were last written to the log
	notes  []string     // the notes of the last check
}

// LogProblems watches the files of a client that runs for a long time, until stop is closed. It logs each problem when it
// appears, changes and ends.
func LogProblems(files *Files, logger *slog.Logger, stop <-chan struct{}) {
	logged := make(map[string]string)
	w := Watcher{Files: files, Logger: logger, SetExpiry: func(string, time.Time) {}}
	w.SetProblem = func(name string, problem error) {
		switch {
		case problem != nil && problem.Error() != logged[name]:
			logged[name] = problem.Error()
			logger.Warn("the TLS files need attention", "name", name, "error", problem)
		case problem == nil && logged[name] != "":
			delete(logged, name)
			logger.Info("a warning about the TLS files no longer applies", "name", name)
		}
	}
	w.Run(stop)
}

// Run checks the files periodically until stop is closed.
func (w *Watcher) Run(stop <-chan struct{}) {
	w.Check()
	checkedAt := time.Now()
	for range clock.Ticks(stop, revokedInterval) {
		if time.Since(checkedAt) >= checkInterval {
			checkedAt = time.Now()
			w.Check()
		} else {
			w.checkRevoked()
		}
	}
}

// checkRevoked is the part of Check that concerns revoked names.
func (w *Watcher) checkRevoked() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.SetProblem("tls.revoked", w.Files.revoked.report(w.Logger, w.Files.active.Load().pair.chain))
}

// Check reloads the files and reports their problems.
func (w *Watcher) Check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := w.Files
	if f.secret != nil {
		w.checkSecret()
		return
	}
	f.readMu.Lock()
	f.reload()
	active, now, rejected := f.active.Load(), f.now(), f.rejectedRenewals(renewalGrace)
	f.readMu.Unlock()
	expires := firstToExpire(active.pair.chain).NotAfter
	if active != w.logged {
		w.Logger.Info("certificates in use", "certificate", f.paths.Certificate, "expires", formatDate(expires),
			"authorities", f.paths.Authorities, "authorities_expire", formatDate(firstToExpire(active.trust.certs).NotAfter))
		w.logged = active
	}
	trusted := withoutSuperseded(active.trust.certs)
	w.reportValidity("tls.certificate", firstToExpire(active.pair.chain))
	w.reportValidity("tls.authorities", firstToExpire(trusted))
	w.SetProblem("tls.client_address", f.owner.NoClients)
	w.SetProblem("tls.revoked", f.revoked.report(w.Logger, active.pair.chain))
	w.logNotes(f.Notes())
	w.SetProblem("tls.files", errors.Join(rejected...))
	faults := f.owner.faults(active.pair, active.trust, now)
	for i, err := range faults {
		faults[i] = fmt.Errorf("%s: %w", f.paths.Certificate, err)
	}
	w.SetProblem("tls.certificate", errors.Join(faults...))
	var expiring error
	if !now.After(expires) { // An expired certificate is already among the faults.
		expiring = expiryWarning(f.paths.Certificate, active.pair.chain, now, "replace the certificate and its key (no restart is "+
			"needed)")
	}
	w.SetProblem("tls.certificate.end", expiring)
	w.SetProblem("tls.authorities.end", expiryWarning(f.paths.Authorities, trusted, now,
		"add a new authority to the file on all servers and clients, then sign certificates with it; or remove "+
			"this authority if no certificate needs it"))
}

func (w *Watcher) logNotes(notes []string) {
	for _, note := range notes {
		if !slices.Contains(w.notes, note) {
			w.Logger.Warn("check the TLS files", "note", note)
		}
	}
	w.notes = notes
}

func (w *Watcher) reportValidity(name string, c *x509.Certificate) {
	if w.SetLifetime != nil {
		w.SetLifetime(name, c.NotAfter.Sub(c.NotBefore))
	}
	w.SetExpiry(name, c.NotAfter)
}

// expiryThresholds are the remaining times at which an expiry is reported. A threshold is min(before, certificate
// lifetime / divisor). Short-lived certificates are usually renewed when a third or half of their lifetime is left, so
// they cause no warning while automatic renewal works.
var expiryThresholds = []struct {
	before  time.Duration
	divisor time.Duration
}{
	{24 * time.Hour, 48}, {7 * 24 * time.Hour, 12}, {30 * 24 * time.Hour, 4},
}

// expiryWarning returns an error if one of a file's certificates has expired or expires soon. The text changes only at
// the thresholds, so that each threshold is logged once.
func expiryWarning(file string, certs []*x509.Certificate, now time.Time, remedy string) error {
	c := firstToExpire(certs)
	left := c.NotAfter.Sub(now)
	if left < 0 {
		return fmt.Errorf("%s: %s has expired: it was valid until %s; %s", file, describe(c), formatDate(c.NotAfter), remedy)
	}
	for _, m := range expiryThresholds {
		if threshold := min(m.before, c.NotAfter.Sub(c.NotBefore)/m.divisor); left <= threshold {
			return fmt.Errorf("%s: %s expires on %s, in less "+
				"than %s; %s", file, describe(c), formatDate(c.NotAfter), formatPeriod(threshold), remedy)
		}
	}
	return nil
}

func firstToExpire(certs []*x509.Certificate) *x509.Certificate {
	first := certs[0]
	for _, c := range certs {
		if c.NotAfter.Before(first.NotAfter) {
			first = c
		}
	}
	return first
}

// withoutSuperseded leaves out authorities that were renewed under the same name.
func withoutSuperseded(certs []*x509.Certificate) (kept []*x509.Certificate) {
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

func formatPeriod(d time.Duration) string {
	switch day := 24 * time.Hour; {
	case d >= 2*day:
		return strconv.Itoa(int((d+day/2)/day)) + " days"
	case d == day:
		return "1 day"
	case d >= time.Minute:
		return units.FormatDuration(d.Round(time.Minute))
	}
	return units.FormatDuration(d.Round(time.Second))
}
