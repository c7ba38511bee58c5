package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// joinFlags describe the server that joins.
type joinFlags struct {
	from, address, listen, clientAddress, data string
	timeout                                    time.Duration
	tls                                        tlsFlags
}

func newJoin() *cobra.Command {
	var f joinFlags
	c := withConfigArg(&cobra.Command{
		Use:   "join [CONFIG] ID",
		Short: "Format a data directory for a server that joins a running cluster",
		Long: "Formats the data directory of server ID. Then start the server with your application (for the built-in\n" +
			"key-value store: `oarlock node`), and run one of these commands:\n\n" +
			"  oarlock member add      if no server ever had this id\n" +
			"  oarlock member replace  if the server is a member and has lost its disk\n\n" +
			"If CONFIG does not list the server, pass --address, and the command adds the server to CONFIG. If CONFIG\n" +
			"does not exist, pass the address of a running server with --from. The command then fetches the cluster\n" +
			"id and the members from that server and creates CONFIG, whose directory must exist.\n\n" +
			"If your program creates the cluster in code, call its Join function instead of this command.\n\n" +
			"With TLS, --from must be the client_address of a running server. --server-certificate, --server-key and\n" +
			"--server-authorities specify the new server's TLS files. The command also uses these files to connect to\n" +
			"the running server, unless you pass --tls-certificate, --tls-key and --tls-authorities.",
	}, func(_ *cobra.Command, path string, rest []string) error { return runJoin(path, rest[0], f) })
	c.Flags().StringVar(&f.from, "from", "", "HOST:PORT of a running server to query when creating CONFIG")
	c.Flags().StringVar(&f.address, "address", "", "address where other servers will reach the new one (HOST:PORT)")
	c.Flags().StringVar(&f.listen, "listen", "", "address to listen on, if it differs from --address")
	c.Flags().StringVar(&f.clientAddress, "client-address", "", "HOST:PORT of a separate client listener on the new server")
	c.Flags().StringVar(&f.data, "data", "", "data directory, relative to CONFIG (default: next to the other members' directories)")
	c.Flags().DurationVar(&f.timeout, "timeout", 10*time.Second, "how long to try to reach the server given with --from")
	f.tls.addFlags(c)
	return c
}

func runJoin(path, word string, f joinFlags) error {
	id, err := strconv.ParseUint(word, 10, 64)
	if err != nil || id == 0 {
		return withCode(exitUsage, fmt.Errorf("ID %q is not a positive whole number", word))
	}
	f.tls.shareWithClient()
	conf, file, err := prepareJoinConfig(path, raft.ServerID(id), f)
	if err != nil {
		return err
	}
	m, err := conf.Member(raft.ServerID(id))
	if err == nil {
		err = formatJoining(conf, m)
	}
	if err != nil {
		if undoErr := file.undo(); undoErr != nil {
			err = fmt.Errorf("%w (cannot remove member %d from %s: %w; remove it by hand, then repeat the command)",
				err, id, path, undoErr)
		}
		return err
	}
	if file.description != "" {
		fmt.Fprintln(stdout, file.description)
	}
	fmt.Fprintf(stdout, "formatted server %d in %s; it is not a member yet\n", m.ID, conf.DataDir(m))
	fmt.Fprintln(stdout, startAdvice("the server", path, m.ID))
	if file.alreadyListed {
		fmt.Fprintf(stdout, "then replace its lost store: oarlock member replace %s %d\n", path, m.ID)
		fmt.Fprintf(stdout, "or, if it was never a member, add it: oarlock member add %s %d\n", path, m.ID)
	} else {
		fmt.Fprintf(stdout, "then add it: oarlock member add %s %d\n", path, m.ID)
	}
	fmt.Fprintf(stdout, "on a machine whose configuration file does not list this server, write %d@%s instead of %d\n", m.ID, m.Address, m.ID)
	return nil
}

// formatJoining formats the store of a joining server, and adds advice if the directory already has a store.
func formatJoining(conf *config.Config, m config.Member) error {
	err := refuseLeftoverKeys(conf, m)
	if err == nil {
		err = service.Run(conf, m, func() error { return conf.FormatJoining(m.ID) })
	}
	if errors.Is(err, persistentlog.ErrFormatted) {
		err = fmt.Errorf("%w; nothing was changed. If the directory contains the store that you are replacing, move "+
			"the directory away; if it belongs to another server, choose a different data directory", err)
	}
	if err != nil {
		return fmt.Errorf("server %d: %w", m.ID, err)
	}
	return nil
}

// refuseRunning fails if a server with this id answers at the address. Two running servers must never share an id.
func refuseRunning(conf *config.Config, id raft.ServerID, address string, timeout time.Duration) error {
	status, err := askAddress(conf, address, min(timeout, probeTimeout))
	if err == nil && status.Server == id {
		return fmt.Errorf("server %d is running at %s; a new server needs an id that has never been used; to replace "+
			"the store of server %d, stop that server first", id, address, id)
	}
	return nil // Any failure to connect is fine: it means that no such server runs there.
}

// configEdit records how a join has changed the configuration file. A join that fails undoes the edit, so that the user
// can repeat it with other flags.
type configEdit struct {
	path          string
	alreadyListed bool   // the file or the cluster already listed this server
	description   string // describes the edit to the user; empty if the file was not changed
	createdFile   bool   // the join created the file
	// sizeBefore and sizeAfter are the file's sizes before and after the edit.
	sizeBefore, sizeAfter int64
}

// undo reverts the edit, unless another program has changed the file since.
func (j configEdit) undo() error {
	if j.description == "" {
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
	case !j.createdFile:
		err = errors.Join(file.Truncate(j.sizeBefore), file.Sync())
	}
	err = errors.Join(err, file.Close())
	if err == nil && j.createdFile {
		err = os.Remove(j.path)
	}
	return err
}

// prepareJoinConfig loads or creates the configuration file, and ensures that it lists the joining member.
func prepareJoinConfig(path string, id raft.ServerID, f joinFlags) (conf *config.Config, file configEdit, err error) {
	conf, err = config.Load(path)
	if errors.Is(err, os.ErrNotExist) {
		if f.from == "" {
			return nil, file, withCode(exitUsage, fmt.Errorf("%w; copy the cluster's configuration file to this "+
				"machine, or specify a running server with --from", err))
		}
		return createJoinConfig(path, id, f)
	}
	if err != nil {
		if f.from != "" {
			err = fmt.Errorf("%w; if an earlier `oarlock join` was interrupted, remove the file and repeat the command", err)
		}
		return nil, file, withCode(exitUsage, err)
	}
	if err := f.tls.checkAgainst(conf); err != nil {
		return nil, file, err
	}
	if clientTLS == (config.TLS{}) {
		clientTLS = conf.TLSFor(config.Member{ID: id}) // A server's certificate also works as a client certificate.
	}
	m, notListed := conf.Member(id)
	switch {
	case notListed == nil && f.matchMember(m): // This is also the case when an interrupted join is repeated.
		return conf, configEdit{alreadyListed: true}, checkListedMember(conf, m, f)
	case f.from != "":
		return nil, file, withCode(exitUsage, fmt.Errorf("%s exists, but --from is only for creating a new file; %s", path, useOrRemoveAdvice))
	case notListed == nil:
		return nil, file, withCode(exitUsage, fmt.Errorf("%s already lists member %d; "+
			"leave out --address, --listen, --client-address and --data, or edit the file", path, id))
	case f.address == "":
		return nil, file, withCode(exitUsage, fmt.Errorf("%s does not list member %d; to add the member, pass its --address", path, id))
	}
	m = f.newMember(conf, id)
	if err := refuseRunning(conf, id, cmp.Or(m.ClientAddress, m.Address), f.timeout); err != nil {
		return nil, file, err
	}
	file.path, file.description = path, fmt.Sprintf("added member %d at %s to %s", id, m.Address, path)
	if file.sizeBefore, err = fileSize(path); err != nil {
		return nil, file, err
	}
	if err := conf.AddMember(m); err != nil {
		return nil, file, withCode(exitUsage, err)
	}
	file.sizeAfter, err = fileSize(path)
	return conf, file, err
}

// useOrRemoveAdvice is the advice for a user who passes --from although the configuration file exists.
const useOrRemoveAdvice = "leave out --from to use the file, or remove the file if no server was started with it"

// checkListedMember checks the join of a member that the configuration file already lists.
func checkListedMember(conf *config.Config, m config.Member, f joinFlags) error {
	if f.from != "" {
		if _, err := askAddress(conf, f.from, f.timeout); err != nil {
			return fmt.Errorf("%s exists, but the server at %s did not confirm that it belongs to the cluster in that file: %w; %s",
				conf.Path(), f.from, err, useOrRemoveAdvice)
		}
	}
	if hasStore(conf, m) {
		return nil // FormatJoining reports the existing store.
	}
	return refuseRunning(conf, m.ID, conf.ClientAddresses()[m.ID], f.timeout)
}

func fileSize(path string) (int64, error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

// createJoinConfig writes a new configuration file with the cluster id and the members that a running server reports.
func createJoinConfig(path string, id raft.ServerID, f joinFlags) (*config.Config, configEdit, error) {
	file := configEdit{path: path, createdFile: true}
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return nil, file, withCode(exitUsage, fmt.Errorf("cannot create %s: %w; create its directory first", path, err))
	}
	conf, err := fetchConfig(f)
	if err != nil {
		return nil, file, err
	}
	if old, err := conf.Member(id); err == nil {
		for _, address := range []string{f.from, old.Address, cmp.Or(f.clientAddress, f.address, old.Address)} {
			if err := refuseRunning(conf, id, address, f.timeout); err != nil {
				return nil, file, err
			}
		}
		file.alreadyListed = true
		f.address = cmp.Or(f.address, old.Address)
	}
	if f.address == "" {
		return nil, file, withCode(exitUsage, fmt.Errorf("the server at %s reports that its cluster has no member "+
			"%d; pass --address to add a new server", f.from, id))
	}
	m := f.newMember(conf, id)
	conf.Members = append(withoutMember(conf.Members, id), m)
	if err := f.tls.applyTo(conf, m, path); err != nil {
		return nil, file, err
	}
	if err := conf.Validate(); err != nil {
		return nil, file, withCode(exitUsage, err)
	}
	if err := service.WriteConfig(conf, m, path); err != nil {
		return nil, file, err
	}
	file.description = fmt.Sprintf("wrote %s: cluster %s, %d members", path, conf.Cluster, len(conf.Members))
	if conf.Insecure {
		file.description += "\nthe file has cluster.insecure = true: without TLS, anyone who can reach a server can read " +
			"and write all data"
	}
	file.sizeAfter, err = fileSize(path)
	return conf, file, err
}

// matchMember reports whether every flag that was given agrees with the member's settings.
func (f joinFlags) matchMember(m config.Member) bool {
	same := func(flag, value string) bool { return flag == "" || flag == value }
	return same(f.address, m.Address) && same(f.listen, m.Listen) && same(f.clientAddress, m.ClientAddress) && same(f.data, m.Data)
}

// newMember returns the member that the flags describe. Without --data, its data directory is next to that of the first
// member.
func (f joinFlags) newMember(conf *config.Config, id raft.ServerID) config.Member {
	data := f.data
	if data == "" {
		data = filepath.Join(filepath.Dir(conf.Members[0].Data), strconv.FormatUint(uint64(id), 10))
	}
	return config.Member{ID: id, Address: f.address, Listen: f.listen, ClientAddress: f.clientAddress, Data: data}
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

// fetchConfig builds a configuration from the cluster id and the members that the server at --from reports.
func fetchConfig(f joinFlags) (*config.Config, error) {
	conf := config.Default()
	clientAddresses, err := fetchClientAddresses(conf, f.from, f.timeout)
	if err != nil {
		return nil, fmt.Errorf("asking %s: %w", f.from, explainTLS(err))
	}
	status, err := askAddress(conf, f.from, f.timeout)
	if err != nil {
		return nil, fmt.Errorf("asking %s: %w", f.from, err)
	}
	conf.Cluster = status.Cluster
	for _, g := range status.Groups {
		if g.Group != raft.DefaultGroup {
			continue
		}
		for _, m := range g.Membership.Membership.Members() {
			data := filepath.Join("data", strconv.FormatUint(uint64(m.ID), 10))
			conf.Members = append(withoutMember(conf.Members, m.ID), config.Member{ID: m.ID, Address: m.Address, Data: data})
		}
	}
	if len(conf.Members) == 0 {
		return nil, fmt.Errorf("server %d at %s does not know the members yet: it is not a member itself, or the "+
			"cluster has not been bootstrapped; specify a different server with --from", status.Server, f.from)
	}
	if clientTLS.Enabled() {
		addClientAddresses(conf, status.Server, f.from, clientAddresses)
	}
	return conf, nil
}
