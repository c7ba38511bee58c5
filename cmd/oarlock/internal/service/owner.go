// Package service makes root's commands leave files that the service's user can use. It changes nothing for other
// users, or if the data directory belongs to root.
package service

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/node/datadir"
)

// User returns the user who runs a member's server.
func User(conf *config.Config, m config.Member) datadir.Owner {
	if conf.Log.Kind == config.LogMemory || m.Data == "" { // A member that was found by its address has no directory.
		return datadir.Owner{}
	}
	return datadir.Dir(conf.DataDir(m)).Owner()
}

// Run calls write, which writes into a member's data directory, as the owner of that directory. inputs are the
// paths that write reads, apart from the member's TLS files.
func Run(conf *config.Config, m config.Member, write func() error, inputs ...string) error {
	if conf.TLS.Enabled() {
		files := conf.TLSFor(m)
		inputs = append(inputs, files.Certificate, files.Key, files.Authorities, files.Authorities+certs.RevokedSuffix)
	}
	return User(conf, m).Run(write, inputs...)
}

// RunWithArchive is like Run for a function that also uses an archive. A command run by root keeps root's
// privileges if the service's user does not own the archive, or if the archive is in S3, whose credentials are root's.
func RunWithArchive(conf *config.Config, m config.Member, location string, write func() error) error {
	if service := User(conf, m); strings.Contains(location, "://") || !datadir.OwnerOf(location).Is(service) {
		return service.RunAsRoot(write)
	}
	return Run(conf, m, write, location, conf.Path())
}

// Serve is like Run for a function that runs the members' servers.
func Serve(conf *config.Config, members []config.Member, serve func() error) error {
	privileged := slices.ContainsFunc(members, func(m config.Member) bool { return needsPrivilegedPort(conf, m) })
	archived := archive.Expand(conf.Archive.Directory, conf.Cluster)
	if !filepath.IsAbs(archived) {
		archived = filepath.Join(filepath.Dir(conf.Path()), archived)
	}
	for _, m := range members {
		switch inner := serve; {
		case privileged:
			serve = func() error { return User(conf, m).RunAsRoot(inner) }
		case conf.Archive.Directory != "":
			serve = func() error { return RunWithArchive(conf, m, archived, inner) }
		default:
			serve = func() error { return Run(conf, m, inner, conf.Path()) }
		}
	}
	return serve()
}

func needsPrivilegedPort(conf *config.Config, m config.Member) bool {
	metrics := strings.ReplaceAll(conf.Metrics.Listen, "{id}", strconv.FormatUint(uint64(m.ID), 10))
	return slices.ContainsFunc([]string{cmp.Or(m.Listen, m.Address), m.ClientAddress, metrics}, func(address string) bool {
		port, err := strconv.Atoi(address[strings.LastIndex(address, ":")+1:])
		return err == nil && port < 1024
	})
}

// OutputOwner returns the owner for files such as backups in dir: the service's user if dir belongs to that user. The
// files stay root's in the directory of any other user, who must not get the cluster's data.
func OutputOwner(conf *config.Config, dir string) datadir.Owner {
	owner := datadir.OwnerOf(dir)
	if !slices.ContainsFunc(conf.Members, func(m config.Member) bool { return User(conf, m).Is(owner) }) {
		return datadir.Owner{}
	}
	return owner
}

// Create calls create, which creates or replaces the file at path, and leaves the file to its OutputOwner.
func Create(conf *config.Config, path string, create func() error) error {
	return CreateAs(OutputOwner(conf, filepath.Dir(path)), path, create)
}

// ExportOwner returns the owner for a backup that is exported to path. That is the owner of path's directory if the same
// user owns the archive, and otherwise the zero Owner.
func ExportOwner(location, path string) datadir.Owner {
	owner := datadir.OwnerOf(filepath.Dir(path))
	if !archive.IsDirectory(location) || !datadir.OwnerOf(location).Is(owner) {
		return datadir.Owner{}
	}
	return owner
}

// CreateAs is like Create for a given owner. inputs are the paths that create reads.
func CreateAs(owner datadir.Owner, path string, create func() error, inputs ...string) error {
	if err := owner.Run(create, append(inputs, path)...); err != nil {
		return err
	}
	return owner.Give(path) // Needed if create ran as root, because only root could read the old file.
}

// WriteConfig creates a configuration file that the server of member m can read.
func WriteConfig(conf *config.Config, m config.Member, path string) error {
	if err := datadir.OwnerOf(filepath.Dir(path)).Run(func() error { return conf.Write(path) }); err != nil {
		return err
	}
	if err := User(conf, m).Give(path); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
