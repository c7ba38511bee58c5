// Package apply contains everything between a committed log entry and the state machine (design/server.md#applier).
//
// An [Applier] owns one state machine and the replicated state that advances with it: sessions, cluster time, the
// membership and the upload of a rollback. No other code in a server calls a method that reads or changes the
// machine's state. The package starts no goroutine for an Applier and knows nothing about roles, peers or clients.
//
//	Applier.Start, Applier.Restore   bring the machine to a stored state    restore.go
//	Applier.Execute                  execute a Batch of committed entries   batch.go, applier.go, sessions.go, durable.go
//	Applier.Rules, Program           follow the active version and schema   rules.go
//	Applier.Admit                    check commands on the leader           admission.go, full_caches.go
//	Applier.Query                    read from the machine                  applier.go
//	Applier.View                     read from one moment, beside commands  view.go
//	Applier.FeedView                 tell executed from dropped commands    feed.go
//	Applier.RunWaiting, WaitList     hold queries until they have an answer waiting.go
//	Applier.Capture, Image.Write     produce a snapshot                     snapshot.go, records.go
//	Applier.Sync                     make a Durable machine's state durable sync.go
//	SalvageSnapshots                 find the state of a stopped server     recovery.go
//	Rescue                           save a stored state without its log    rescue.go
//	Applier.AnswerRollback, Replay   roll back to a backup                  rollback.go, upload.go, replay.go
//	EmptyState                       execute a backup's entries first    replay_steps.go, empty_state.go
//	ResultCheck                      compare the results of a replay        result_check.go
//
// The server calls the methods of an Applier one at a time, from the replica's apply queue. A method that may be
// called from other goroutines says so.
package apply
