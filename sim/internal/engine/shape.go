package engine

import (
	"math/rand/v2"
	"time"
)

// Shape biases a plan towards a rare situation. Some situations need a sequence of events that seldom happens by
// chance. A shape schedules that sequence in addition to the plan's random events. Most plans have no shape.
type Shape uint8

// The shapes.
const (
	ShapeNone Shape = iota
	// ShapeInstall slows the saves of a server whose log must be truncated, while the other servers compact the entries
	// that it needs.
	ShapeInstall
	// ShapeFill makes a leader's disk hang while it reads old entries for a reconnected follower. The leader loses
	// leadership during the read.
	ShapeFill
	// ShapeForget: stores lose acknowledged data while the leader stays the same.
	ShapeForget
	shapeCount
)

var shapeNames = [shapeCount]string{ShapeNone: "none", ShapeInstall: "installs over truncations", ShapeFill: "late reads", ShapeForget: "forgetting"}

// String returns the shape's name.
func (s Shape) String() string { return shapeNames[s] }

// chooseShape chooses the plan's shape and adjusts the settings to it. It must run before calls and faults are added.
func (p *Plan) chooseShape(r *rand.Rand) {
	p.Shape = pick(r, ShapeNone, ShapeNone, ShapeNone, ShapeNone, ShapeNone, ShapeNone, ShapeNone, ShapeInstall, ShapeFill, ShapeForget)
	if p.Lossy {
		p.Shape = ShapeNone
	}
	switch p.Shape {
	case ShapeInstall:
		p.Servers, p.Groups = pick(r, 3, 5, 5), 1
		// Set the snapshot threshold to about the log's growth while a server is cut off. The log grows by twice as much
		// while that server's saves hang.
		p.SnapshotLogBytes = int64(float64(pick(r, 4000, 8000, 12000)) * p.ElectionTimeoutMax.Seconds())
		p.SnapshotKeepBytes, p.StateBytes = 1, 0
		p.InflightMessagesMax = pick(r, 4, 256)
	case ShapeFill:
		p.Servers, p.Groups = pick(r, 3, 3, 5), 1
		p.TailBytesMax, p.SnapshotLogBytes = 1, 1<<20
	case ShapeForget:
		p.Servers = pick(r, 3, 3, 4, 5)
	}
}

// addShapeFaults adds the shape's sequence of faults, repeated throughout the fault phase.
func (p *Plan) addShapeFaults(r *rand.Rand) {
	timeout := p.ElectionTimeoutMax
	step := 10 * timeout
	if p.Shape == ShapeForget {
		step = 15 * timeout
	}
	for at := 2*time.Second + randomDuration(r, step); p.Shape != ShapeNone && at < p.Trouble; at += step + randomDuration(r, step) {
		switch p.Shape {
		case ShapeInstall:
			away := timeout + randomDuration(r, 2*timeout)
			p.addFault(Fault{At: at, Kind: FaultRejoin, Server: leaderServer, For: away})
			for range 8 { // These commands reach only the log of the cut-off leader.
				p.Calls = append(p.Calls, p.randomCall(r, at+randomDuration(r, timeout/4), r.IntN(len(p.Clients)), keysMax))
			}
			p.addFault(Fault{At: at + away - randomDuration(r, timeout/4), Kind: FaultLoss, X: 0.1 + 0.3*r.Float64(), For: 2 * away})
			if p.Servers > 3 {
				p.addFault(Fault{At: at + away + timeout/4 + randomDuration(r, timeout/2), Kind: FaultIsolate, Server: leaderServer, For: 2 * timeout})
			}
		case ShapeFill:
			other := r.IntN(p.Servers)
			back := at + 3*timeout
			p.addFault(Fault{At: at, Kind: FaultIsolate, Server: other, For: back - at})
			p.addFault(Fault{At: back - randomDuration(r, timeout/8), Kind: FaultHungDisk, Server: leaderServer, For: 4 * timeout})
			p.addFault(Fault{At: back + 2*p.HeartbeatInterval + randomDuration(r, timeout/4), Kind: FaultIsolate, Server: leaderServer, For: 3 * timeout})
		default:
			kind := pick(r, FaultRollback, FaultRollback, FaultFakeSync, FaultTail, FaultLostWrite)
			p.addFault(Fault{At: at, Kind: kind, Server: r.IntN(p.Servers), N: 1 + r.IntN(12), For: timeout + randomDuration(r, 3*timeout)})
		}
	}
}

// addFault adds a fault to the plan.
func (p *Plan) addFault(f Fault) { p.Faults = append(p.Faults, f) }
