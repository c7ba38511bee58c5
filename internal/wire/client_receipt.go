package wire

import "time"

// Receipt is the notification [2, "receipt", []]. Either side of a client connection sends it while a long message is
// arriving, because the sender cannot see through the buffers on the way (design/clients.md#receipts). A server sends
// receipts only after it has received one.
const Receipt = "\x93\x02\xa7receipt\x90"

// receiptInterval is the shortest time between two receipts. It is below the silence after which a client sends a ping.
const receiptInterval = 100 * time.Millisecond

// ReceiptPace spaces the receipts of one connection. The zero value is ready to use.
type ReceiptPace struct{ next time.Time }

// Due reports whether to send a receipt now, for bytes that have just arrived and do not complete a message.
func (p *ReceiptPace) Due() bool {
	now := time.Now()
	if now.Before(p.next) {
		return false
	}
	p.next = now.Add(receiptInterval)
	return true
}
