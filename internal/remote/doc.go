// Package remote talks to chosen servers, on connections of its own. The client's ordinary calls go to whichever server
// can serve them. Status requests, backups, feeds and most admin requests need a particular server, or would delay
// those calls.
//
//   - A [Stream] sends requests to one server, and a [Download] reads a backup or a snapshot through one.
//   - A [Question] asks one server for its [Status].
//   - A [Survey] asks many servers at once. The client, the node and the command all use it.
//   - A [Group] uses surveys to find a group's leader, or the servers that have its state.
package remote
