// Package config reads the configuration file of a cluster, and opens servers with it. One TOML file describes the
// whole cluster, and every server reads the same file. Besides the file, a program needs only the id of the member to
// run.
//
//	c, err := config.Load("cluster.toml")
//	s, err := c.OpenServer(1, machine, slog.Default())
//
// [Generate] creates the configuration for a new cluster, and [Config.Format] creates its data directories.
//
// [Keys] lists all settings with their defaults; docs/reference/settings.md has the same list. Errors refer to a setting by
// its key in the file. [Load] reports all problems in a file together, each as an *[Error].
package config
