package certs

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/internal/text/textfile"
	"github.com/oarlock/oarlock/internal/wire"
)

// This file joins a server's files of revoked names with the list that the cluster shares (design/operations.md#revocation).

// settleTime is how long a line must be absent before it counts as deleted. Copying over a file first empties it.
const settleTime = 300 * time.Millisecond

// Share makes the files add to the cluster's list, and refuses the clients in that list. Call it before the first connection.
func (f *Files) Share(keeper *revocation.Keeper) {
	r := f.revoked
	r.keeper, r.ofServers = keeper, make(map[string]bool)
	r.isServer = func(c *x509.Certificate) bool { return isServer(c, f.owner.Cluster, f.secret) }
	r.noteServer(f.active.Load().pair.chain)
	keeper.OnChange(r.closeRevoked)
	r.share(r.list, revocation.WrittenWhileStopped)
}

// noteServer remembers the names of a server's certificate. The caller holds r.mu.
func (r *revocations) noteServer(chain []*x509.Certificate) {
	if len(r.ofServers) >= acceptedMax {
		clear(r.ofServers)
	}
	for _, c := range chain {
		for _, name := range revocableNames(c) {
			r.ofServers[strings.ToLower(name)] = true
		}
	}
}

// share adds new lines to the cluster's list, unless they are known to match a server.
func (r *revocations) share(list revokedList, age revocation.Age) {
	if r.keeper == nil {
		return
	}
	lines := maps.Clone(list.counts)
	r.mu.Lock()
	maps.DeleteFunc(lines, func(name string, _ int) bool { return r.ofServers[name] })
	r.mu.Unlock()
	err := r.keeper.ReadLines(time.Now(), lines, age)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unshared = err
}

// compareWithList records the lines that were deleted, and returns the problems of the cluster's list.
func (r *revocations) compareWithList() error {
	if r.keeper == nil {
		return nil
	}
	r.readMu.Lock()
	defer r.readMu.Unlock()
	if time.Since(r.changedAt) >= settleTime {
		r.mu.Lock()
		r.keeper.ForgetLines(r.list.counts, func(name string) bool { return r.ofServers[name] })
		r.mu.Unlock()
	}
	var vanished error
	if len(r.keeper.Vanished()) > 0 {
		vanished = fmt.Errorf("a name has vanished from %s, but stays revoked; `oarlock revoke` shows it: check that file for "+
			"joined lines, and run `oarlock revoke NAME` to confirm the revocation, or `oarlock revoke --lift NAME` to end it", r.files())
	}
	return errors.Join(vanished, describeDamage(r.keeper.View()))
}

func describeDamage(view *revocation.View) error {
	if view.Damage == nil {
		return nil
	}
	return fmt.Errorf("the stored list of revoked names is damaged, so the server refuses clients until another server sends its "+
		"list; without one, repeat `oarlock revoke NAME` for each name, with the secret or a server's certificate: %s", view.Damage.Error())
}

// liftedNote reports a line that has no effect, or returns "".
func (r *revocations) liftedNote() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name := range r.list.counts {
		if r.sourceOf(name, false) == "" {
			return fmt.Sprintf("%s has a name that is admitted, because its revocation was lifted; run `oarlock revoke NAME` to "+
				"revoke it again, or else delete its line", r.files())
		}
	}
	return ""
}

// ReadRevokedTokens returns the list that a file of revoked tokens stands for. The file may be missing.
func ReadRevokedTokens(path string) (revocation.List, error) {
	content, err := readRevoked(path, nil)
	return parseRevokedTokens(path, string(content)).withOldestStamps(), err
}

func (l revokedList) withOldestStamps() revocation.List {
	list := make(revocation.List)
	for name := range l.counts {
		list[name] = revocation.Entry{Revoked: revocation.OldestStamp}
	}
	return list
}

// Revocations returns what package server needs for the cluster's list. Call Share first.
func (f *Files) Revocations() revocation.Credentials { return sharedFiles{f} }

// sharedFiles implements revocation.Credentials.
type sharedFiles struct{ *Files }

func chainOf(conn net.Conn) []*x509.Certificate {
	if secure := FindTLS(conn); secure != nil {
		return secure.ConnectionState().PeerCertificates
	}
	return nil
}

func (f sharedFiles) IsClient(conn net.Conn) bool {
	chain := chainOf(conn)
	return len(chain) > 0 && !f.revoked.isServer(chain[0])
}

func (f sharedFiles) Check(conn net.Conn) error {
	if err := f.revoked.check(chainOf(conn)); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrDenied, err)
	}
	if err := describeDamage(f.revoked.keeper.View()); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrBusy, err)
	}
	return nil
}

func (f sharedFiles) Resolve(request wire.RevokeRequest, caller net.Conn) (wire.RevokeResult, error) {
	r := f.revoked
	result := wire.RevokeResult{Certificates: f.secret == nil, Open: f.orPlain}
	for i, text := range request.Names {
		what := fmt.Sprintf("%q", smallfile.Excerpt(text))
		if secret.IsQuotedIn(text) {
			what = fmt.Sprintf("name %d", i+1)
		}
		line := r.parse("", text)
		switch lower := strings.ToLower(text); {
		case request.Lift && r.keeper.View().List[lower] != revocation.Entry{}: // It may be from other credentials than today's.
			result.Names = append(result.Names, lower)
			continue
		case len(line.counts) == 0:
			return result, fmt.Errorf("%s: %w", what, cmp.Or(line.badLine, errors.New("the name is empty")))
		case line.doubt != "":
			result.Doubts = append(result.Doubts, what+": "+line.doubt)
		case len(line.files) > 0:
			result.Doubts = append(result.Doubts, fmt.Sprintf("%s looks like a file's name; the client's name lacks %q", what, ClientFilePrefix))
		}
		result.Names = append(result.Names, slices.Sorted(maps.Keys(line.counts))...)
	}
	if request.Lift {
		return result, nil
	}
	return result, f.checkRevocable(result.Names, chainOf(caller))
}

// checkRevocable refuses the names that the list would not shut out, and those that would cut off its own editor.
func (f sharedFiles) checkRevocable(names []string, caller []*x509.Certificate) error {
	r := f.revoked
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		isCallers := func(c *x509.Certificate) bool {
			return slices.ContainsFunc(revocableNames(c), func(own string) bool { return strings.ToLower(own) == name })
		}
		if r.ofServers[name] {
			return fmt.Errorf("%q matches a server's certificate; to revoke that, add a line to %s on every server", name, filepath.Base(r.path))
		}
		if slices.ContainsFunc(caller, isCallers) {
			return fmt.Errorf("%q matches the credentials of this call; revoke it with the secret, a server's certificate, "+
				"or another administrator's credentials", name)
		}
	}
	return nil
}

func (f sharedFiles) ListOf(lines []string) revocation.List {
	r := f.revoked
	list := r.parse("", strings.Join(lines, "\n")).withOldestStamps()
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(list, func(name string, _ revocation.Entry) bool { return r.ofServers[name] })
	return list
}

func (f sharedFiles) IsOfServer(name string) bool {
	f.revoked.mu.Lock()
	defer f.revoked.mu.Unlock()
	return f.revoked.ofServers[name]
}

func (f sharedFiles) LinesToCopy() []string {
	if f.secret != nil {
		return nil
	}
	return f.revoked.current().lines
}

func (f sharedFiles) CopyLines(lines []string) error {
	if f.secret != nil {
		return nil
	}
	r := f.revoked
	r.readMu.Lock()
	defer r.readMu.Unlock()
	if err := r.reloadLocked(revocation.WrittenNow); err != nil {
		return err
	}
	own := r.current()
	var missing []string
	for _, line := range r.parse(r.path, strings.Join(lines, "\n")).lines {
		if !own.includes(r.parse(r.path, line)) {
			missing = append(missing, line)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	text := "\n# copied from the cluster when this server joined\n" + strings.Join(missing, "\n") + "\n"
	if err := workdir.Do(r.path, func(located string) error { return appendRevoked(located, text) }); err != nil {
		return fmt.Errorf("this server lacks %d of the cluster's revocations, and cannot store them: %w; copy %s from another "+
			"server", len(missing), err, filepath.Base(r.path))
	}
	return r.reloadLocked(revocation.WrittenEarlier)
}

// includes reports whether l revokes everything that other does.
func (l revokedList) includes(other revokedList) bool {
	for _, set := range []map[string]bool{other.names, other.serials} {
		for name := range set {
			if !l.has(name) {
				return false
			}
		}
	}
	return true
}

func appendRevoked(path, text string) error {
	if content, err := readFile(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	} else if textfile.IsUTF16(content) {
		return fmt.Errorf("%s is not in UTF-8", path)
	}
	if err := osfile.Append(path, text); err != nil { // Clients may read the same file.
		return err
	}
	return osfile.SyncDir(filepath.Dir(path))
}
