package transport

// TroubleHandler is the former name of ProblemHandler.
//
// Deprecated: Use ProblemHandler.
type TroubleHandler = ProblemHandler

// VisitTeller is the former name of InboundTracker.
//
// Deprecated: Use InboundTracker.
type VisitTeller = InboundTracker
