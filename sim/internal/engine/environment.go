package engine

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// environment describes links and disks that are slow for a whole run. It is not a fault, and never ends.
type environment struct {
	// These three fields describe the slowest link and the slowest disk. Unless uniform is set, others may be faster.
	bytesPerSecond int // 0: unlimited
	roundTrip      time.Duration
	syncTime       time.Duration
	uniform        bool
	// bufferBytes is the size of the buffer that the streams of a link share, first in, first out, as in a tunnel. Without
	// a buffer, they share the link fairly.
	bufferBytes int
	// scale is the number of bytes on a link that one byte of an entry or a snapshot stands for. It keeps runs cheap.
	scale int
	// load is nil if the run has faults.
	load *loadPlan
}

const (
	megabit = 125_000 // in bytes
	// One seed in slowSeedInterval has an environment.
	slowSeedInterval = 8
)

// chooseEnvironment gives some plans slow links and disks. Half of those keep their faults. The others are replaced by a
// plan with a steady load and no faults, whose scale comes from scaleOf.
func (p *Plan) chooseEnvironment(r *rand.Rand, scaleOf func(*environment) int) {
	if r.IntN(slowSeedInterval) != 0 {
		return
	}
	e := &environment{
		bytesPerSecond: pick(r, 1, 1, 2, 8, 100, 0) * megabit,
		roundTrip:      pick[time.Duration](r, 0, 0, 20, 150, 400, 700) * time.Millisecond,
		syncTime:       pick[time.Duration](r, 100, 100, 10_000, 100_000, 300_000, 500_000) * time.Microsecond,
		uniform:        r.IntN(2) == 0,
		bufferBytes:    pick(r, 0, 0, 64<<10, 512<<10),
	}
	if r.IntN(2) == 0 {
		e.scale = scaleOf(e)
		*p = *newLoadPlan(p.Seed, e, r)
		return
	}
	e.scale = 16
	p.environment, p.InflightMessagesMax = e, 256
	p.stretch(1 + min(2, e.stepTime()/p.ElectionTimeoutMax))
	if e.bytesPerSecond > 0 { // A session's first command may wait behind all uncommitted entries.
		queued := time.Duration(p.UncommittedBytesMax*e.scale) * time.Second / time.Duration(e.bytesPerSecond)
		p.Limits.SessionExpiryNanos = max(p.Limits.SessionExpiryNanos, int64(min(2*queued, 30*time.Second)))
	}
}

// stretch makes the fault phase longer by a factor, so that a slow cluster gets as far between two faults as a fast one.
func (p *Plan) stretch(factor time.Duration) {
	p.Trouble *= factor
	p.JoinTimeout *= factor
	p.Limits.SessionExpiryNanos *= int64(factor) // A session must outlive the commit of its first command.
	for i := range p.Calls {
		p.Calls[i].At *= factor
	}
	for i := range p.Faults {
		p.Faults[i].At *= factor
		p.Faults[i].For *= factor
	}
	for i := range p.Orders {
		p.Orders[i].At *= factor
	}
}

// stepTime returns the longest time for one step of the protocol on an idle link, such as a vote.
func (e *environment) stepTime() time.Duration { return e.roundTrip + 2*e.syncTime }

// sendTime returns the time that the slowest link needs for the given size of entries or snapshots.
func (e *environment) sendTime(bytes int) time.Duration {
	return timeOnLink(bytes*e.scale, e.bytesPerSecond)
}

// busyStepTime is like stepTime, for links whose buffers are full.
func (e *environment) busyStepTime() time.Duration {
	return e.stepTime() + 2*timeOnLink(e.bufferBytes, e.bytesPerSecond)
}

// longestTimeouts returns the longest bounds of the election timeout that the environment justifies
// (design/consensus.md#timeouts).
func (p *Plan) longestTimeouts() (minimum, maximum time.Duration) {
	if p.environment == nil {
		return p.ElectionTimeoutMin, p.ElectionTimeoutMax
	}
	raised := 2 * p.environment.busyStepTime()
	return p.ElectionTimeoutMin + raised, p.ElectionTimeoutMax + 2*raised
}

// longestTimeout returns the maximum of longestTimeouts.
func (p *Plan) longestTimeout() time.Duration {
	_, maximum := p.longestTimeouts()
	return maximum
}

// recoverySteps is the number of protocol steps that a wait of the recovery phase allows for.
const recoverySteps = 40

// recoveryAllowance returns the time that the environment adds to each wait of the recovery phase. It suffices to send
// all commands and states twice.
func (p *Plan) recoveryAllowance() time.Duration {
	e := p.environment
	if e == nil || e.load != nil {
		return 0
	}
	bytes := p.Groups * p.StateBytes
	for i := range p.Calls {
		bytes += p.Calls[i].Size
	}
	return recoverySteps*e.busyStepTime() + 2*e.sendTime(bytes)
}

// slowness returns how slow one link or disk is, from 0 to 1. The result depends only on the seed and the given number.
func (p *Plan) slowness(number int) float64 {
	r := rand.New(rand.NewPCG(p.Seed, 1<<32+uint64(number)))
	if p.environment.uniform || r.IntN(2) == 0 {
		return 1
	}
	return pick(r, 0.01, 0.1+0.9*r.Float64())
}

// distance returns a host's share of the longest round trip. Under a load no leader may change, so no host is then both slow
// enough and far enough from the others to give way (design/consensus.md#bad-links).
func (p *Plan) distance(number int) float64 {
	share := p.slowness(2<<16 + number)
	if e := p.environment; e.load != nil && e.roundTrip > p.ElectionTimeoutMin*3/2 {
		return max(share, 1.0/3)
	}
	return share
}

// syncTimeOf returns the time that the environment adds to each sync of a host's disk.
func (p *Plan) syncTimeOf(number int) time.Duration {
	if p.environment == nil {
		return 0
	}
	return time.Duration(float64(p.environment.syncTime) * p.slowness(number))
}

func (e *environment) String() string {
	bandwidth := "unlimited"
	if e.bytesPerSecond > 0 {
		bandwidth = fmt.Sprintf("%d Mbit/s", e.bytesPerSecond/megabit)
	}
	text := fmt.Sprintf("SLOW: links %s with a buffer of %d bytes, round trip %v, sync %v, uniform %t, a byte stands for %d",
		bandwidth, e.bufferBytes, e.roundTrip, e.syncTime, e.uniform, e.scale)
	if e.load != nil {
		text += fmt.Sprintf("; load %+v", *e.load)
	}
	return text
}

// blockBytes returns the total size of blocks.
func blockBytes(blocks []raft.Block) (bytes int) {
	for i := range blocks {
		bytes += blocks[i].Size()
	}
	return bytes
}
