package join

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// configEdit records how a join has changed the configuration file. A join that fails undoes the edit, so that the user
// can repeat it with other flags.
type configEdit struct {
	path          string
	alreadyListed bool // the file or the cluster already listed this server
	kind          Edit
	notes         []string // see Result.Notes
	// sizeBefore and sizeAfter are the file's sizes before and after the edit.
	sizeBefore, sizeAfter int64
}

// undo reverts the edit, unless another program has changed the file since.
func (j configEdit) undo() error {
	if j.kind == NoEdit {
		return nil
	}
	file, err := os.OpenFile(j.path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	info, err := file.Stat()
	switch {
	case err != nil:
	case info.Size() != j.sizeAfter:
		err = errors.New("the file was changed while this command was running")
	case j.kind == AddedMember:
		err = errors.Join(file.Truncate(j.sizeBefore), file.Sync())
	}
	err = errors.Join(err, file.Close())
	if err == nil && j.kind == CreatedFile {
		err = os.Remove(j.path)
	}
	return err
}

// prepareConfig loads or creates the configuration file, and ensures that it lists the joining member.
func (r *Request) prepareConfig() (conf *config.Config, file configEdit, err error) {
	path, id := r.Path, r.ID
	conf, err = config.Load(path)
	if errors.Is(err, os.ErrNotExist) {
		if r.From == "" {
			return nil, file, usage(fmt.Errorf("%w; copy the cluster's configuration file to this "+
				"machine, or specify a running server with --from", err))
		}
		return r.createConfig()
	}
	if err != nil {
		if r.From != "" {
			err = fmt.Errorf("%w; if an earlier `oarlock join` was interrupted, remove the file and repeat the command", err)
		}
		return nil, file, usage(err)
	}
	if err := r.checkTLS(conf); err != nil {
		return nil, file, err
	}
	if r.ClientTLS == (config.TLS{}) {
		r.ClientTLS = conf.TLSFor(config.Member{ID: id}) // A server's certificate also works as a client certificate.
	}
	m, notListed := conf.Member(id)
	switch {
	case notListed == nil && r.Spare && !m.Spare:
		return nil, file, usage(fmt.Errorf("%s already lists member %d, but not as a spare; add `spare = true` to its [[member]]", path, id))
	case notListed == nil && r.Zone != "" && r.Zone != conf.Profile(id).Tags[wire.ZoneTag]:
		return nil, file, usage(fmt.Errorf("%s already lists member %d, but not in that zone; set `tags.zone = %q` in its [[member]]", path, id, r.Zone))
	case notListed == nil && r.matchMember(m): // This is also the case when an interrupted join is repeated.
		return conf, configEdit{alreadyListed: true}, r.checkListedMember(conf, m)
	case r.From != "":
		return nil, file, usage(fmt.Errorf("%s exists, but --from is only for creating a new file; %s", path, useOrRemoveAdvice))
	case notListed == nil:
		return nil, file, usage(fmt.Errorf("%s already lists member %d; "+
			"leave out --address, --listen, --client-address and --data, or edit the file", path, id))
	case r.Address == "":
		return nil, file, usage(fmt.Errorf("%s does not list member %d; to add the member, pass its --address", path, id))
	}
	if m, err = r.newMember(conf); err != nil {
		return nil, file, err
	}
	if err := r.refuseRunning(conf, cmp.Or(m.ClientAddress, m.Address)); err != nil {
		return nil, file, err
	}
	file.path, file.kind = path, AddedMember
	if file.sizeBefore, err = fileSize(path); err != nil {
		return nil, file, err
	}
	if err := conf.AddMember(m); err != nil {
		return nil, file, usage(err)
	}
	file.sizeAfter, err = fileSize(path)
	return conf, file, err
}

// useOrRemoveAdvice is the advice for a user who passes --from although the configuration file exists.
const useOrRemoveAdvice = "leave out --from to use the file, or remove the file if no server was started with it"

// checkListedMember checks the join of a member that the configuration file already lists.
func (r *Request) checkListedMember(conf *config.Config, m config.Member) error {
	if r.From != "" {
		if _, err := r.ask(conf, r.From, r.Timeout); err != nil {
			return fmt.Errorf("%s exists, but the server at %s did not confirm that it belongs to the cluster in that file: %w; %s",
				conf.Path(), r.From, err, useOrRemoveAdvice)
		}
	}
	if formatted, _ := datadir.Dir(conf.DataDir(m)).HasStore(); formatted { // FormatJoining reports an unreadable directory.
		return nil // Skip the check: FormatJoining will fail on the existing store.
	}
	return r.refuseRunning(conf, conf.ClientAddresses()[m.ID])
}

func fileSize(path string) (int64, error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

// createConfig writes a new configuration file with the cluster id, the members and the settings that a running server reports.
func (r *Request) createConfig() (*config.Config, configEdit, error) {
	path, id := r.Path, r.ID
	file := configEdit{path: path, kind: CreatedFile}
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return nil, file, usage(fmt.Errorf("cannot create %s: %w; create its directory first", path, err))
	}
	conf, err := r.fetchConfig()
	if err != nil {
		return nil, file, err
	}
	if old, err := conf.Member(id); err == nil {
		for _, address := range []string{r.From, old.Address, cmp.Or(r.ClientAddress, r.Address, old.Address)} {
			if err := r.refuseRunning(conf, address); err != nil {
				return nil, file, err
			}
		}
		file.alreadyListed = true
		r.Address = cmp.Or(r.Address, old.Address)
	}
	if r.Address == "" {
		return nil, file, usage(fmt.Errorf("the server at %s reports that its cluster has no member "+
			"%d; pass --address to add a new server", r.From, id))
	}
	m, err := r.newMember(conf)
	if err != nil {
		return nil, file, err
	}
	conf.Members = append(withoutMember(conf.Members, id), m)
	if err := r.applyTLS(conf, m); err != nil {
		return nil, file, err
	}
	if err := cmp.Or(conf.Validate(), checkProtection(conf, m)); err != nil {
		return nil, file, usage(err)
	}
	if conf, file.notes, err = r.withSharedSettings(conf); err != nil {
		return nil, file, err
	}
	if err := service.WriteConfig(conf, m, path); err != nil {
		return nil, file, err
	}
	file.sizeAfter, err = fileSize(path)
	return conf, file, err
}

// matchMember reports whether every flag that was given agrees with the member's settings.
func (r *Request) matchMember(m config.Member) bool {
	same := func(flag, value string) bool { return flag == "" || flag == value }
	return same(r.Address, m.Address) && same(r.Listen, m.Listen) && same(r.ClientAddress, m.ClientAddress) && same(r.Data, m.Data)
}

// newMember returns the member that the flags describe, and records its zone in conf. Without --data, its data directory is
// next to that of the first member.
func (r *Request) newMember(conf *config.Config) (config.Member, error) {
	if r.Zone != "" {
		listed := conf.Members // Set would also list the member, without its address.
		if err := conf.Set(fmt.Sprintf("member.%d.tags.%s", r.ID, wire.ZoneTag), r.Zone); err != nil {
			return config.Member{}, usage(fmt.Errorf("--zone: %w", err))
		}
		conf.Members = listed
	}
	data := r.Data
	if data == "" {
		data = filepath.Join(filepath.Dir(conf.Members[0].Data), strconv.FormatUint(uint64(r.ID), 10))
	}
	return config.Member{ID: r.ID, Address: r.Address, Listen: r.Listen, ClientAddress: r.ClientAddress, Data: data, Spare: r.Spare}, nil
}

func withoutMember(members []config.Member, id raft.ServerID) []config.Member {
	var kept []config.Member
	for _, m := range members {
		if m.ID != id {
			kept = append(kept, m)
		}
	}
	return kept
}
