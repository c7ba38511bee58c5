package authority

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/text/units"
)

// serialsFile lists the certificates that were issued and replaced. Each of its lines is valid in the file of revoked names.
const serialsFile = "serials.txt"

// ReadCertificate returns the first certificate in a file. It needs no key, which may have been moved to its machine.
func ReadCertificate(path string) (*x509.Certificate, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			return x509.ParseCertificate(block.Bytes)
		}
	}
	return nil, errors.New("the file contains no certificate in PEM format")
}

// record appends the serial numbers of a new certificate and of the one that it replaces, which may be nil.
func (a *Authority) record(name string, replaced, issued *x509.Certificate) error {
	line := func(verb string, c *x509.Certificate) string {
		return fmt.Sprintf("serial=%X # %s %s.crt on %s, valid until %s\n", c.SerialNumber.Bytes(), verb, name,
			time.Now().UTC().Format(time.DateOnly), c.NotAfter.UTC().Format(time.DateOnly))
	}
	lines := line("issued", issued)
	if replaced != nil {
		lines = line("replaced", replaced) + lines
	}
	if err := osfile.Append(a.Path(serialsFile), lines); err != nil {
		return fmt.Errorf("%s.crt was not written, because its serial number cannot be recorded: %w; make that file writable", a.Path(name), err)
	}
	return nil
}

// addNames adds the alternative names of old to c, apart from the URI of a cluster.
func addNames(c, old *x509.Certificate) {
	c.DNSNames = union(c.DNSNames, old.DNSNames, strings.ToLower)
	c.EmailAddresses = union(c.EmailAddresses, old.EmailAddresses, strings.ToLower)
	c.IPAddresses = union(c.IPAddresses, old.IPAddresses, net.IP.String)
	c.URIs = union(c.URIs, slices.DeleteFunc(slices.Clone(old.URIs), isCluster), (*url.URL).String)
}

func isCluster(uri *url.URL) bool { return uri.Scheme == "oarlock" }

func union[T any](names, more []T, text func(T) string) []T {
	names = slices.Clone(names)
	for _, name := range more {
		if !slices.ContainsFunc(names, func(other T) bool { return text(other) == text(name) }) {
			names = append(names, name)
		}
	}
	return names
}

// lifetimeOf returns the lifetime with which Sign has made a certificate.
func lifetimeOf(c *x509.Certificate) time.Duration {
	return max(0, c.NotAfter.Sub(c.NotBefore)-clockAllowance)
}

// losses describes what a renewal has changed although no flag has named it.
func (a *Authority) losses(path string, old, renewed *x509.Certificate, terms Terms) (warnings []string) {
	kept := *renewed
	addNames(&kept, old)
	dropped := slices.DeleteFunc(namesOf(&kept), func(name string) bool { return slices.Contains(namesOf(renewed), name) })
	if len(dropped) > 0 {
		warnings = append(warnings, fmt.Sprintf("%s is no longer valid for %s; if a host is still in use, repeat the command "+
			"with --host for it. Next time, --keep keeps the names", path, strings.Join(dropped, ", ")))
	}
	before, now := min(lifetimeOf(old), time.Until(a.own.Leaf.NotAfter)), lifetimeOf(renewed)
	if terms.Valid == 0 && (before-now).Abs() > time.Hour {
		warnings = append(warnings, fmt.Sprintf("%s now lasts %s instead of %s; to change that, repeat the command with "+
			"--valid. Next time, --keep keeps the lifetime", path, formatLifetime(now), formatLifetime(lifetimeOf(old))))
	}
	return warnings
}

func formatLifetime(d time.Duration) string {
	if day := 24 * time.Hour; d >= 2*day {
		return fmt.Sprintf("%dd", d.Round(day)/day)
	}
	return units.FormatDuration(d.Round(time.Minute))
}
