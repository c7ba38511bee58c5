package raft

// These are the names that earlier releases use for the same constants.
const (
	FromBirth            = FromBootstrap
	MessageBirthRequest  = MessageBootstrapRequest
	MessageBirthResponse = MessageBootstrapResponse
	RefusalStranger      = RefusalUnrecognizedStore
	RefusalBorn          = RefusalAlreadyBootstrapped
	RefusalUnborn        = RefusalNotBootstrapped
	RefusalFounders      = RefusalInitialMembers
	RefusalLostBirth     = RefusalLostBootstrap
	CandidacyUnborn      = CandidacyNotBootstrapped
	TraceBirth           = TraceBootstrap
	KindSetBack          = KindRollback
)

// Answers is the name that earlier releases use for [Node.CanServe].
func (n *Node) Answers() bool { return n.CanServe() }

// AllExecute is the name that earlier releases use for [Node.CheckKindSupported].
func (n *Node) AllExecute(kind Kind, saved Index) error { return n.CheckKindSupported(kind, saved) }
