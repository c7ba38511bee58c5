package datadir

// Owner is the user who must own the files that a command creates when it is run as root (design/operations.md#root). The
// zero value means that the process keeps its own user id.
//
// Its methods change the user of the whole process, so only a command-line program may call them, never a library.
type Owner struct {
	user, group int
	path        string // the directory or link that belongs to the user
	byLink      bool   // path is a link, which root must not follow
	data        Dir    // the data directory; set only by Dir.Owner
}

// Owner returns the owner of the store. Without a store, it returns the owner of the directory or of its nearest parent.
func (d Dir) Owner() Owner {
	o := OwnerOf(d.Log())
	o.data = d
	return o
}

// Other reports whether this process is run by root, and o is another user.
func (o Owner) Other() bool { return o.user != 0 }

// Is reports whether o and other are the same user.
func (o Owner) Is(other Owner) bool { return o.user == other.user }

// ownNames are the entries of a data directory that belong to the server. The directory may hold other files too.
var ownNames = []string{
	LogName, SnapshotsName, StateName, DamagedName, TimesName, PeersName, JoinedName, JoiningName, GroupsName, DamageName,
	RepairName, RestoringName, RestoredName, ReplacedName, HostedName, MissedName, ShardsName, ProfileName, UsedIDsName,
	ArchivedName,
}
