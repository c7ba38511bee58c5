package main

import (
	"cmp"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/certs"
	"github.com/oarlock/oarlock/internal/datadir"
)

// The functions of this file make root's commands leave files that the service can use. They change nothing for other
// users, or if the data directory belongs to root.

// serviceUser returns the user who runs a member's server.
func serviceUser(conf *config.Config, m config.Member) datadir.Owner {
	if conf.Log.Kind == config.LogMemory {
		return datadir.Owner{}
	}
	return datadir.Dir(conf.DataDir(m)).Owner()
}

// asService calls write, which writes into a member's data directory, as the owner of that directory. inputs are the
// paths that write reads, apart from the member's TLS files.
func asService(conf *config.Config, m config.Member, write func() error, inputs ...string) error {
	if conf.TLS.Enabled() {
		files := conf.TLSFor(m)
		inputs = append(inputs, files.Certificate, files.Key, files.Authorities, files.Authorities+certs.RevokedSuffix)
	}
	return serviceUser(conf, m).Run(write, inputs...)
}

// serveAsService is like asService for a function that runs the members' servers.
func serveAsService(conf *config.Config, members []config.Member, serve func() error) error {
	privileged := slices.ContainsFunc(members, needsPrivilegedPort)
	for _, m := range members {
		inner := serve
		if privileged {
			serve = func() error { return serviceUser(conf, m).RunAsRoot(inner) }
		} else {
			serve = func() error { return asService(conf, m, inner, conf.Path()) }
		}
	}
	return serve()
}

func needsPrivilegedPort(m config.Member) bool {
	return slices.ContainsFunc([]string{cmp.Or(m.Listen, m.Address), m.ClientAddress}, func(address string) bool {
		_, port, _ := net.SplitHostPort(address) // The configuration was validated; an address may be empty.
		number, err := strconv.Atoi(port)
		return err == nil && number < 1024
	})
}

// asServiceIn calls write, which writes files such as backups into dir, as the service's user if dir belongs to that
// user. The files stay root's in the directory of any other user, who must not get the cluster's data.
func asServiceIn(conf *config.Config, dir string, write func() error, inputs ...string) error {
	owner := datadir.OwnerOf(dir)
	if !slices.ContainsFunc(conf.Members, func(m config.Member) bool { return serviceUser(conf, m).Is(owner) }) {
		return write()
	}
	return owner.Run(write, inputs...)
}

// writeConfig creates a configuration file that the server of member m can read.
func writeConfig(conf *config.Config, m config.Member, path string) error {
	if err := datadir.OwnerOf(filepath.Dir(path)).Run(func() error { return conf.Write(path) }); err != nil {
		return err
	}
	if err := serviceUser(conf, m).Give(path); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
