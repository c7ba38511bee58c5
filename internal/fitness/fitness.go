// Package fitness judges one replica: whether it counts in the verdict, whether a rollout may go on, and whether its state
// may be copied (design/operations.md#one-judgement). It does no I/O, and has no influence on votes or commits.
package fitness

// Replica holds what is known about a replica. Each zero value means "healthy, or not known".
type Replica struct {
	NotOpen, Stopped, Unborn, Removed, LostData bool
	StorageHung, StoreDeleted, DiskFull         bool
	NoSnapshot, ApplyHung, Witness              bool
	NoLeader, CommandsHeld                      bool
	Rejecting                                   bool // it leads, and rejects every command
	Refused                                     bool // a peer rejects its messages
	Fetching, Stalled                           bool // as in wire.FollowerReport

	Quarantined, Replacing bool
	StateDiffers           bool // a state check lists it among those that deviate
	ReplayDiffers          bool // its program executes old entries differently from the previous one
	ReplayPending          bool

	// Only the reports of several replicas together show these.
	BuildsDiffer bool // see BetweenBuilds
	Unlinked     bool // a broken link to another running voter lowers the tolerance
}

// Count is what a replica lacks for the verdict.
type Count uint8

// The bits of a Count. A higher value is worse.
const (
	NotServing Count = 1 << iota // it cannot lead and return results
	NotStoring                   // it does not count towards the majority for a new write
	notUp

	Down = notUp | NotStoring | NotServing
)

// Gate is what a replica means for a rollout. A higher value is worse.
type Gate uint8

// The values of Gate.
const (
	Proceed Gate = iota
	Wait         // the next server must not restart yet
	Stop         // waiting does not help
)

// Source says how suitable a replica's state is for a backup. A higher value is worse.
type Source uint8

// The values of Source.
const (
	Good    Source = iota
	Failing        // the server probably refuses or fails, but a backup that succeeds is right
	Suspect        // the state may be wrong, so a copy needs consent
	Unfit          // the replica has no usable state
)

// Judgement answers the three questions about a replica. Each reason continues a sentence that begins with "server 2", and
// is empty if nothing is wrong.
type Judgement struct {
	Count  Count
	Gate   Gate
	Source Source

	CountReason, GateReason, SourceReason string
}

// defect is one row of the table. If two rows are equally bad, the earlier one gives the reason.
type defect struct {
	has    bool
	count  Count
	gate   Gate
	source Source
	text   string
}

func defects(r Replica) []defect {
	return []defect{
		{r.NotOpen, Down, Wait, Unfit, "has not opened the group"},
		{r.Stopped, Down, Wait, Unfit, "has stopped"},
		{r.Unborn, 0, Wait, Unfit, "has not joined the cluster yet"},
		{r.Removed, 0, Wait, Unfit, "was removed from the cluster"},
		{r.LostData, Down, Wait, Unfit, "has lost data, and does not count until its store is replaced"},
		{r.StorageHung, Down, Proceed, Good, "has a disk that does not respond"},
		{r.StoreDeleted, NotStoring, Stop, Failing, "runs on deleted files, so a restart would lose its data"},
		{r.DiskFull, NotStoring, Proceed, Good, "has a full disk, so it stores no new writes"},
		{r.Fetching, NotStoring | NotServing, Wait, Good, "is fetching a snapshot, and stores no new writes until it has caught up"},
		{r.Stalled, NotStoring | NotServing, Proceed, Good, "answers the leader, but receives no entries, so it stores no new writes"},
		{r.ReplayDiffers, 0, Stop, Suspect, "has changed its state"},
		{r.Quarantined, NotServing, Wait, Suspect, "is quarantined: it votes, but serves no clients"},
		{r.Replacing, NotServing, Proceed, Failing, "is replacing its state: it votes, but serves no clients"},
		{r.StateDiffers, 0, Proceed, Suspect, "has a state that differs from that of other servers"},
		{r.BuildsDiffer, 0, Stop, Good, "has a state that differs from that of another build"},
		{r.Refused, 0, Wait, Good, "is refused by another server"},
		{r.Witness, 0, Proceed, Unfit, "is a witness, which runs no application"},
		{r.NoSnapshot, NotServing, Wait, Unfit, "waits for a snapshot: it votes, but serves no clients"},
		{r.ApplyHung, NotServing, Proceed, Good, "has a state machine that hangs: it votes, but serves no clients"},
		{r.Rejecting, NotServing, Wait, Good, "leads, but rejects all commands"},
		{r.NoLeader, 0, Wait, Good, "knows no leader"},
		{r.CommandsHeld, 0, Wait, Good, "accepts no command yet"},
		{r.ReplayPending, 0, Wait, Failing, "is still executing its log, or comparing it with its last check"},
		{r.Unlinked, NotStoring | NotServing, Wait, Good, "has no connection with another running voter"},
	}
}

// Judge applies the table of defects to a replica.
func Judge(r Replica) (j Judgement) {
	for _, d := range defects(r) {
		if !d.has {
			continue
		}
		if d.count != 0 && j.CountReason == "" {
			j.CountReason = d.text
		}
		j.Count |= d.count
		if d.gate > j.Gate {
			j.Gate, j.GateReason = d.gate, d.text
		}
		if d.source > j.Source {
			j.Source, j.SourceReason = d.source, d.text
		}
	}
	if r.Witness { // That is no defect, so it gets no reason.
		j.Count |= NotServing
	}
	return j
}
