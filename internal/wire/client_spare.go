package wire

// SpareMark is the notification [2, "spare", []]. A client sends it on a connection that it keeps only for a later change
// of leader. Until the next request, a full server may close that connection (design/clients.md#spare-connections).
const SpareMark = "\x93\x02\xa5spare\x90"
