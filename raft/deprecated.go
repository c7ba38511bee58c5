package raft

// FromBirth is the former name of FromBootstrap.
//
// Deprecated: Use FromBootstrap.
const FromBirth = FromBootstrap

// MessageBirthRequest is the former name of MessageBootstrapRequest.
//
// Deprecated: Use MessageBootstrapRequest.
const MessageBirthRequest = MessageBootstrapRequest

// MessageBirthResponse is the former name of MessageBootstrapResponse.
//
// Deprecated: Use MessageBootstrapResponse.
const MessageBirthResponse = MessageBootstrapResponse

// RefusalStranger is the former name of RefusalUnrecognizedStore.
//
// Deprecated: Use RefusalUnrecognizedStore.
const RefusalStranger = RefusalUnrecognizedStore

// RefusalBorn is the former name of RefusalAlreadyBootstrapped.
//
// Deprecated: Use RefusalAlreadyBootstrapped.
const RefusalBorn = RefusalAlreadyBootstrapped

// RefusalUnborn is the former name of RefusalNotBootstrapped.
//
// Deprecated: Use RefusalNotBootstrapped.
const RefusalUnborn = RefusalNotBootstrapped

// RefusalFounders is the former name of RefusalInitialMembers.
//
// Deprecated: Use RefusalInitialMembers.
const RefusalFounders = RefusalInitialMembers

// RefusalLostBirth is the former name of RefusalLostBootstrap.
//
// Deprecated: Use RefusalLostBootstrap.
const RefusalLostBirth = RefusalLostBootstrap

// CandidacyUnborn is the former name of CandidacyNotBootstrapped.
//
// Deprecated: Use CandidacyNotBootstrapped.
const CandidacyUnborn = CandidacyNotBootstrapped

// TraceBirth is the former name of TraceBootstrap.
//
// Deprecated: Use TraceBootstrap.
const TraceBirth = TraceBootstrap

// KindSetBack is the former name of KindRollback.
//
// Deprecated: Use KindRollback.
const KindSetBack = KindRollback

// Answers is the former name of CanServe.
//
// Deprecated: Use CanServe.
func (n *Node) Answers() bool { return n.CanServe() }

// AllExecute is the former name of CheckKindSupported.
//
// Deprecated: Use CheckKindSupported.
func (n *Node) AllExecute(kind Kind, saved Index) error { return n.CheckKindSupported(kind, saved) }
