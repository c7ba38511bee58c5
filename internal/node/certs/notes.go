package certs

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"regexp"
	"slices"
)

// Notes returns what the files in use contain to no effect, or probably by mistake. It reads no file. f may be nil.
func (f *Files) Notes() []string {
	if f == nil {
		return nil
	}
	active := f.active.Load()
	notes := []string{active.pair.skipped, active.trust.skipped, f.revoked.current().doubt, f.revoked.fileNameNote(), f.revoked.liftedNote(), f.rotationNote()}
	if note := f.changedSecret.Load(); note != nil {
		notes = append(notes, *note)
	}
	return slices.DeleteFunc(notes, func(note string) bool { return note == "" })
}

// fileNameNote describes the first line that names the file of a certificate which is still accepted, or returns "".
func (r *revocations) fileNameNote() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, line := range r.list.files {
		if serial, ok := r.accepted[line.name]; ok && r.sourceOf(line.name, false) == "" && r.sourceOf(serial, false) == "" {
			return fmt.Sprintf("%s:%d: the line may not revoke what you meant: a certificate with that name, but without %q, is "+
				"still accepted; remove that prefix, or write \"CN=\" before the name if it is right", r.path, line.number, ClientFilePrefix)
		}
	}
	return ""
}

// Digests describes the file of revocations and the authorities in use, for servers to compare. Order, comments and repetitions
// make no difference. Servers of different releases compare these texts, so they must never change. It reads no file.
func (f *Files) Digests() (revoked, authorities string) {
	if f.secret != nil { // No line can revoke a server, so the files need not agree.
		return "", ""
	}
	certificates := make(map[string]bool)
	for _, c := range f.active.Load().trust.certs {
		certificates[string(c.Raw)] = true
	}
	list := f.revoked.current()
	return digest(len(list.names), list.names, list.serials), digest(len(certificates), certificates)
}

// digest includes a count, which shows an operator which file is the longer one.
func digest(count int, sets ...map[string]bool) string {
	hash := sha256.New()
	for _, set := range sets {
		for _, item := range slices.Sorted(maps.Keys(set)) {
			fmt.Fprintf(hash, "%d:%s", len(item), item)
		}
	}
	return fmt.Sprintf("%d with the digest %x", count, hash.Sum(nil)[:8])
}

// certificateBlock matches the beginning of each PEM block that a user may expect to grant or withdraw trust.
var certificateBlock = regexp.MustCompile(`BEGIN (CERTIFICATE|TRUSTED CERTIFICATE|X509 CERTIFICATE|X509 CRL|PKCS7)-`)

// skippedBlocks returns a note if a file has more such blocks than the certificates that were parsed, or else "".
func skippedBlocks(path string, content []byte, parsed int) string {
	content = bytes.ReplaceAll(content, []byte{0}, nil) // Also count the blocks that were appended in UTF-16.
	blocks := len(certificateBlock.FindAllIndex(content, -1))
	if blocks <= parsed {
		return ""
	}
	return fmt.Sprintf("%s: %d of %d PEM blocks are ignored; each must be an intact CERTIFICATE in ASCII that begins on "+
		"its own line, without a byte-order mark", path, blocks-parsed, blocks)
}
