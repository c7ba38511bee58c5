package health

// AwaitsVote is awaitsVote, for the tests.
var AwaitsVote = awaitsVote
