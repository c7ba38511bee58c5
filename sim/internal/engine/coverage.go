package engine

// situation is an event that the simulator should exercise. Runs count situations to measure their coverage.
type situation int

const (
	sawElection situation = iota
	sawDeposed
	sawTruncation
	sawElectionAfterTruncation
	sawSnapshotTaken
	sawSnapshotInstalled
	sawInstallDuringSaves
	sawInstalledOverTruncation
	sawTransferResumed
	sawTransferFailed
	sawSnapshotFallback
	sawSnapshotLost
	sawLateFillDropped
	sawOldEntriesRead
	sawDuplicateCaught
	sawSessionExpired
	sawSequenceRefused
	sawReadRefused
	sawReadServed
	sawLocalRead
	sawBarrier
	sawStatus
	sawMembers
	sawNotLeader
	sawSpareReused
	sawSpareClosed
	sawBusy
	sawUnknownOutcome
	sawCancelled
	sawTooLarge
	sawResultTooLarge
	sawResponseLost
	sawPauseOfLeader
	sawTimeJump
	sawBatchedSave
	sawSharedSave
	sawCrash
	sawKilled
	sawCrashInSave
	sawCrashInSnapshot
	sawCrashInTurn
	sawCrashInStart
	sawStartFailed
	sawHungStart
	sawSlowApplyRead
	sawSpaceFreed
	sawRolledBack
	sawFakeSyncLoss
	sawLostWrite
	sawWriteToWrongFile
	sawLostLogTail
	sawMachineAhead
	sawMachineResumed
	sawDiskFailed
	sawTornSave
	sawStoreDamaged
	sawUnrecognizedServer
	sawLostLog
	sawRefusedMessage
	sawMisrouted
	sawGarbage
	sawCompaction
	sawClockEntry
	sawNoMajority
	sawMembershipChanged
	sawChangeGivenUp
	sawChangeCancelled
	sawChangeUnsafe
	sawChangeOpen
	sawChangeMoved
	sawChangeUnknown
	sawCrashInCatchUp
	sawCrashInJoint
	sawChangeInherited
	sawMembershipTruncated
	sawReplaced
	sawReplacedServerReturned
	sawNewMemberInstalled
	sawPromotedAfterSnapshot
	sawLeaderLeft
	sawRemovalLearned
	sawRemovedRestarted
	sawTransferred
	sawTransferTimeout
	sawSuccessorCrashed
	sawPriority
	sawHungLeader
	sawLease
	sawLeaseRead
	sawLeasePaused
	sawLeaseOvertaken
	sawFollowerRead
	sawFollowerReadRefused
	sawBoundedRead
	sawStaleAcks
	sawLateReadIndex
	sawLeasePromiseLost
	sawDuplicateIDCandidates
	sawSlowRestore
	sawHistoryChecked
	sawCheckUnfinished
	sawHungMachine
	sawBehindLeader
	sawElectionDelayed
	sawFullLeader
	sawFullGroup
	sawRepaired
	sawTrial
	sawRollback
	sawRollbackCancelled
	sawUploadExpired
	sawTrialFailed
	sawTrialInterrupted
	sawMigration
	sawSchemaChanged
	sawFinalizedLater
	sawLevelRaised
	sawRise
	sawRiseWithWitness
	sawRiseWithLearner
	sawLevelZeroHeld
	sawRiseAfterCure
	sawInitialState
	sawHoldReleased
	sawVersionStop
	sawRejected
	sawOlderBackup
	sawRivalMessage
	sawQuarantine
	sawReplay
	sawSyncPoint
	sawStateMissing
	sawStream
	sawStreamResumed
	sawQuiet
	sawWaiter
	sawWaiterAnswered
	sawSlowLoad
	sawSlowSnapshot
	sawSlowRecovery
	sawCongestion
	sawWitnessLed
	sawWitnessOffer
	sawWitnessCompaction
	sawWitnessEnded
	sawContradiction
	situationCount
)

var situationNames = [situationCount]string{
	sawElection: "a leader was elected", sawDeposed: "a leader was deposed with uncommitted entries",
	sawTruncation: "the end of a log was replaced", sawElectionAfterTruncation: "a leader was elected after the end of its log had been replaced",
	sawSnapshotTaken: "a snapshot was taken", sawSnapshotInstalled: "a snapshot was installed",
	sawInstallDuringSaves:      "a snapshot was installed while saves were under way",
	sawInstalledOverTruncation: "a snapshot was installed while a truncation was under way",
	sawTransferResumed:         "a snapshot's transfer was resumed", sawTransferFailed: "the transfer of a snapshot failed",
	sawSnapshotFallback: "a damaged snapshot was replaced by an older one or the log",
	sawSnapshotLost:     "a server had no snapshot to start from and got the leader's",
	sawLateFillDropped:  "a late read of old entries was dropped", sawOldEntriesRead: "old entries were read for a follower",
	sawDuplicateCaught: "a session recognized a repeated command", sawSessionExpired: "a session expired",
	sawSequenceRefused: "a sequence number was refused", sawReadRefused: "a read was refused", sawReadServed: "a linearizable read was served",
	sawLocalRead: "a local read was served", sawBarrier: "a barrier was answered", sawStatus: "a status request was answered", sawMembers: "a request for the members was answered",
	sawSpareReused: "a spare connection was used again", sawSpareClosed: "a full server closed a spare connection",
	sawNotLeader: "a request was redirected", sawBusy: "a request was refused as busy",
	sawUnknownOutcome: "an outcome was unknown", sawCancelled: "a call was cancelled", sawTooLarge: "a command was over the limit",
	sawResultTooLarge: "a result was over the limit", sawResponseLost: "a response was lost after its command was executed",
	sawPauseOfLeader: "a leader was paused until another server could have become leader", sawTimeJump: "a server noticed a jump of its clock",
	sawBatchedSave: "several saves of a group shared one call", sawSharedSave: "saves of several groups shared one call",
	sawCrash: "a server crashed", sawKilled: "a process was killed and its unsynced writes survived in the page cache", sawCrashInSave: "a server crashed while saving", sawCrashInSnapshot: "a server crashed while writing a snapshot",
	sawCrashInTurn: "a server crashed between two messages of a turn", sawCrashInStart: "a server crashed while starting", sawStartFailed: "a start failed because of the disk", sawHungStart: "a start waited for a hung disk", sawSlowApplyRead: "a state machine waited for a slow disk to read committed entries",
	sawSpaceFreed: "a full disk had room again",
	sawRolledBack: "an older copy of a store was put back", sawFakeSyncLoss: "a disk lost data that it had reported as synced",
	sawLostWrite: "a server started with a store that had lost a write", sawWriteToWrongFile: "a server started with a store in which a write had reached the wrong file", sawLostLogTail: "a log ended before the last save in its witness",
	sawMachineAhead: "a machine's storage was ahead of its log", sawMachineResumed: "a state machine continued from its own storage",
	sawDiskFailed: "a replica stopped because its disk failed",
	sawTornSave:   "part of an unfinished save survived a crash", sawStoreDamaged: "a store was found damaged",
	sawUnrecognizedServer: "a server with a new, empty store was refused", sawLostLog: "a server was refused because its log had lost entries",
	sawRefusedMessage: "a message was refused", sawMisrouted: "a message reached the wrong server", sawGarbage: "a malformed message was dropped",
	sawCompaction: "a log was compacted", sawClockEntry: "a clock entry was applied",
	sawMembershipChanged: "a membership was changed", sawChangeGivenUp: "a change of the membership was given up",
	sawChangeCancelled: "a change was cancelled", sawChangeUnsafe: "a change was refused because it could stop the group",
	sawChangeOpen: "a change was refused because another one was in progress", sawChangeMoved: "a change was refused because the membership had changed",
	sawChangeUnknown: "the outcome of a change was unknown", sawCrashInCatchUp: "a leader crashed while new members were catching up",
	sawCrashInJoint: "a leader crashed in the joint phase", sawChangeInherited: "a new leader continued the change of the previous one",
	sawMembershipTruncated: "a truncation restored the previous membership", sawReplaced: "a server was replaced by one with another store",
	sawReplacedServerReturned: "the old copy of a replaced server came back", sawNewMemberInstalled: "a new member installed a snapshot",
	sawPromotedAfterSnapshot: "a server became a voter after it had installed a snapshot", sawLeaderLeft: "a leader completed its own removal",
	sawRemovalLearned: "a server learned that it was removed", sawRemovedRestarted: "removed servers started again",
	sawTransferred: "leadership was transferred on request", sawTransferTimeout: "a leadership transfer failed",
	sawSuccessorCrashed: "the successor crashed during a leadership transfer", sawPriority: "a leader transferred leadership to a server with a higher priority",
	sawHungLeader: "a leader with a hung disk transferred leadership", sawLease: "a leader had a lease",
	sawLeaseRead: "a read was answered with a lease", sawLeaseOvertaken: "a leader was elected during a lease, because clocks differed more than configured", sawLeasePaused: "a leader was paused beyond its lease",
	sawFollowerRead: "a linearizable read was served by a server that was not leader", sawFollowerReadRefused: "a server that was not leader refused a read",
	sawBoundedRead:           "a bounded read was served by a server that was not leader",
	sawStaleAcks:             "a server that became leader again received acknowledgements from its earlier leadership",
	sawLateReadIndex:         "a request for a read index was answered late",
	sawDuplicateIDCandidates: "two servers with the same id were candidates in the same term",
	sawLeasePromiseLost:      "a crash made a server forget its promise not to vote during the leader's lease",
	sawSlowRestore:           "a leader was elected while another server's state machine was being restored",
	sawHungMachine:           "a leader whose state machine hung transferred leadership", sawBehindLeader: "a leader that was still executing its log transferred leadership",
	sawElectionDelayed: "a server that was still executing its log delayed its election",
	sawFullLeader:      "a leader with a full disk transferred leadership", sawFullGroup: "a group with full disks refused a command",
	sawRepaired:   "a server replaced its own damaged store",
	sawNoMajority: "a group had no majority for a while", sawHistoryChecked: "a history was checked", sawCheckUnfinished: "a history was too long to be checked",
	sawReplay:            "a server executed the entries of a backup",
	sawTrial:             "a server tried a backup",
	sawRollback:          "a group was rolled back to a backup",
	sawRollbackCancelled: "a rollback was cancelled",
	sawUploadExpired:     "an abandoned upload expired",
	sawTrialFailed:       "a failed trial stopped a server",
	sawTrialInterrupted:  "a state machine's storage held the state of a trial at a start",
	sawMigration:         "a state was migrated",
	sawSchemaChanged:     "a schema was changed",
	sawFinalizedLater:    "a group with a state was finalized",
	sawLevelRaised:       "a finalized group rose to a higher level",
	sawRise:              "a level rose by itself",
	sawRiseWithWitness:   "a level rose by itself in a group with a witness",
	sawRiseWithLearner:   "a level rose by itself in a group with a learner",
	sawLevelZeroHeld:     "a group was held at level 0",
	sawRiseAfterCure:     "a rise waited for a replica that differed",
	sawInitialState:      "an initial state was logged",
	sawHoldReleased:      "a hold was released",
	sawVersionStop:       "a replica stopped because its program lacked a version",
	sawRejected:          "a leader rejected a command",
	sawOlderBackup:       "a group was rolled back to a backup of an earlier version or schema",
	sawRivalMessage:      "a message of another history or application arrived",
	sawSyncPoint:         "a server saved a sync point",
	sawStateMissing:      "a state machine was behind the sync point of its log",
	sawStream:            "a state was streamed",
	sawStreamResumed:     "a start finished the installation of a stream",
	sawWaiter:            "a server held a waiting query",
	sawWaiterAnswered:    "a query was answered after it had waited",
	sawSlowLoad:          "a cluster with slow links or disks ran under load",
	sawSlowSnapshot:      "a new member caught up through a snapshot, under load and with slow links or disks",
	sawSlowRecovery:      "a cluster with slow links or disks recovered from faults",
	sawCongestion:        "heartbeats waited behind entries or a snapshot",
	sawWitnessLed:        "a witness was elected",
	sawWitnessOffer:      "a witness offered its snapshot",
	sawWitnessCompaction: "a witness compacted its log",
	sawWitnessEnded:      "the application started on the store of a witness",
	sawContradiction:     "a replica stopped with an abandoned history",
	sawQuiet:             "a replica went quiet",
	sawQuarantine:        "a server was quarantined",
}

// countSituation counts an event that the simulator should exercise, such as "a snapshot was installed".
func (w *world) countSituation(s situation) { w.counts.situations[s]++ }

// eventCounts counts the faults and situations of one or more runs, by kind.
type eventCounts struct {
	faults     [faultKinds]int
	situations [situationCount]int
}

func (t *eventCounts) add(o *eventCounts) {
	for k, n := range o.faults {
		t.faults[k] += n
	}
	for k, n := range o.situations {
		t.situations[k] += n
	}
}
