package authority

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/text/textfile"
)

// RevokedFile is the name of the file of revocations.
const RevokedFile = Name + ".crt" + certs.RevokedSuffix

// serialLine matches a line of serialsFile.
var serialLine = regexp.MustCompile(`(?m)^(serial=[0-9A-F]+) # (issued|replaced) (\S+) on `)

// Issued lists the certificates that one file has held.
type Issued struct {
	File    string
	Serials []string // in the form serial=4F1A
	// Complete is false if the records begin after the file's first certificate.
	Complete bool
}

// Find returns the certificates of a client's name, or of a file's name with or without .crt.
func (a *Authority) Find(name string) (Issued, error) {
	records, err := os.ReadFile(a.Path(serialsFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Issued{}, err
	}
	var found []Issued
	for _, file := range []string{name, name + ".crt", certs.ClientFilePrefix + name + ".crt"} {
		if issued := a.issuedAs(file, string(records)); len(issued.Serials) > 0 {
			found = append(found, issued)
		}
	}
	switch len(found) {
	case 0:
		return Issued{}, fmt.Errorf("the authority in %s has issued no certificate named %q; %s lists its certificates", a.dir, name, serialsFile)
	case 1:
		return found[0], nil
	}
	return Issued{}, fmt.Errorf("%q can mean %s or %s; pass one of these names", name, found[0].File, found[1].File)
}

func (a *Authority) issuedAs(file, records string) Issued {
	issued := Issued{File: file}
	for _, line := range serialLine.FindAllStringSubmatch(records, -1) {
		if line[3] == file {
			issued.Complete = issued.Complete || len(issued.Serials) == 0 && line[2] == "issued"
			issued.Serials = append(issued.Serials, line[1])
		}
	}
	// The records may lack the present certificate. If its file is gone or unreadable, only they count.
	if c, err := ReadCertificate(a.Path(file)); err == nil && !c.IsCA && c.CheckSignatureFrom(a.own.Leaf) == nil {
		issued.Serials = append(issued.Serials, fmt.Sprintf("serial=%X", c.SerialNumber.Bytes()))
	}
	issued.Serials = slices.Compact(issued.Serials)
	return issued
}

// Revoke adds the serial numbers that RevokedFile lacks. It does not revoke the name, which a new certificate can thus keep.
func (a *Authority) Revoke(issued Issued) error {
	content, err := os.ReadFile(a.Path(RevokedFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if textfile.IsUTF16(content) {
		return fmt.Errorf("cannot append to %s, because it is not in UTF-8; save it as UTF-8, and repeat the command", a.Path(RevokedFile))
	}
	old, added := "\n"+string(content), ""
	if !strings.HasSuffix(old, "\n") {
		added = "\n"
	}
	for _, serial := range issued.Serials {
		if !strings.Contains(old, "\n"+serial+" #") {
			added += serial + " # " + issued.File + "\n"
		}
	}
	if err := osfile.Append(a.Path(RevokedFile), added); err != nil {
		return err
	}
	return datadir.Dir(a.dir).Sync()
}
