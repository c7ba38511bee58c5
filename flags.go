package oarlock

import (
	"context"
	"errors"
	"flag"
	"fmt"
)

// AddFlags defines the four flags of a server on set. The manual's procedures assume them:
//
//	-id        this server's id; required unless it is the only member
//	-members   all servers, as for ParseMembers (default: the argument members; if that is empty, the flag is required)
//	-data      the data directory (default data/ID)
//	-settings  the operator's file; see Options.SettingsFile
//
// Parse set, and then call run in place of [Run]. It fills in ID, Dir and SettingsFile, so leave those options empty.
func AddFlags(set *flag.FlagSet, members string) (run func(context.Context, Options) (*Node, error)) {
	const defaultDir = "data/ID" // It is not "", so that run refuses -data "$UNSET".
	id := set.Uint64("id", 0, "this server's id in the list of members")
	list := set.String("members", members, "all servers, as ID@HOST:PORT,...")
	dir := set.String("data", defaultDir, "this server's data directory")
	settings := set.String("settings", "", "the operator's file, for TLS, metrics, a restore and more")
	return func(ctx context.Context, o Options) (*Node, error) {
		if !set.Parsed() {
			return nil, errors.New("oarlock: the flags are not parsed; call Parse between AddFlags and the start of the server")
		}
		if o.ID != 0 || o.Dir != "" || o.SettingsFile != "" {
			return nil, errors.New("oarlock: the flags set Options.ID, Dir and SettingsFile; leave them empty, or call Run")
		}
		listed, err := ParseMembers(*list)
		if err != nil {
			return nil, fmt.Errorf("flag -members: %w", err)
		}
		o.ID, o.Dir, o.SettingsFile = ServerID(*id), *dir, *settings
		// Parse ends at the first other argument, so after an id without -id, the remaining flags have no effect.
		if isOnlyMember := len(listed) == 1 && set.NArg() == 0; o.ID == 0 && isOnlyMember {
			o.ID = listed[0].ID
		}
		switch {
		case o.ID == 0:
			return nil, errors.New("oarlock: pass this server's id, from 1 up, with the flag -id")
		case o.Dir == "":
			return nil, errors.New("oarlock: the flag -data is empty; pass this server's data directory")
		case o.Dir == defaultDir:
			o.Dir = fmt.Sprint("data/", o.ID)
		}
		return Run(ctx, o, listed...)
	}
}
