//go:build linux

package world

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"time"

	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// environment is the quality of the network, the disks and the name servers during a whole run. It is no fault: all rules
// hold in it. The zero value is a fast network with numeric addresses.
type environment struct {
	slow         bool
	link         virtual.Link  // the worst link
	syncTime     time.Duration // of the slowest disk
	uniform      bool          // all links and disks are the worst; otherwise about half of them are better
	commandBytes int           // the size of the largest command
	hostNames    bool
	lookupTime   time.Duration
	seed         uint64
	callTime     time.Duration // of a slow call into the application; 0 in a run with faults
}

const (
	megabit = 1_000_000 / 8
	// commandBytesMax is the default of sizes.command_bytes_max, without the space for a command's encoding.
	commandBytesMax = 2<<20 - 256
)

func oneOf[T any](random *rand.Rand, from ...T) T { return from[random.IntN(len(from))] }

func newEnvironment(random *rand.Rand) environment {
	const ms = time.Millisecond
	e := environment{
		slow: true,
		link: virtual.Link{
			BytesPerSecond: oneOf(random, 1, 1, 2, 8, 100, 0) * megabit,
			RoundTrip:      oneOf(random, 0, 2*ms, 40*ms, 200*ms, 700*ms),
			Queue:          oneOf(random, 20*ms, 200*ms, time.Second),
			SocketBytes:    oneOf(random, 64<<10, 512<<10, 4<<20),
		},
		syncTime:     oneOf(random, ms/10, 5*ms, 50*ms, 300*ms, 500*ms),
		uniform:      random.IntN(2) == 0,
		commandBytes: oneOf(random, 100_000, 1_000_000, commandBytesMax),
		hostNames:    random.IntN(2) == 0,
		seed:         random.Uint64(),
	}
	if e.hostNames {
		e.lookupTime = oneOf(random, ms, 300*ms, 5100*ms) // A resolver asks the second name server after five seconds.
	}
	return e
}

func (e environment) describe() string {
	bandwidth := "unlimited links"
	if l := e.link; l.BytesPerSecond > 0 {
		bandwidth = fmt.Sprintf("%d Mbit/s, queues of %v, sockets of %d KiB", l.BytesPerSecond/megabit, l.Queue, l.SocketBytes>>10)
	}
	text := fmt.Sprintf("%s, round trips of %v, syncs of %v, commands of %d bytes", bandwidth, e.link.RoundTrip, e.syncTime, e.commandBytes)
	if !e.uniform {
		text = "at worst " + text
	}
	if e.hostNames {
		text += fmt.Sprint(", lookups of ", e.lookupTime)
	}
	return text
}

// advantage returns by what factor a link or a disk is better than the worst. It depends only on the names of its
// machines, so that it stays the same if steps are left out.
func (e environment) advantage(names string) int {
	if e.uniform {
		return 1
	}
	hash := fnv.New64()
	_, _ = hash.Write([]byte(names)) // It never fails.
	return oneOf(rand.New(rand.NewPCG(e.seed, hash.Sum64())), 1, 1, 3, 100)
}

func (e environment) linkBetween(a, b *virtual.Machine) virtual.Link {
	l, factor := e.link, e.advantage(min(a.Name, b.Name)+max(a.Name, b.Name))
	l.BytesPerSecond *= factor
	l.RoundTrip /= time.Duration(factor)
	return l
}

// apply sets the system up, before it has any machine.
func (e environment) apply(s *virtual.System) {
	if e.slow {
		s.LinkBetween, s.DiskBytes = e.linkBetween, 256<<20
	}
	if e.hostNames {
		s.Subnet = [3]byte{192, 0, 2} // Loopback addresses behind host names would be a mistake of the operator.
	}
}

func (e environment) equip(m *virtual.Machine) {
	m.SyncTime, m.LookupTime = e.syncTime/time.Duration(e.advantage(m.Name)), e.lookupTime
}

// bytesPerSecond returns the speed that every connection reaches on an idle link. The window of a connection limits it too.
func (e environment) bytesPerSecond() int {
	const most = 16 * megabit
	if e.link.BytesPerSecond == 0 {
		return most
	}
	return min(e.link.BytesPerSecond, most)
}

// transferTime returns how long the given number of bytes occupy the worst link.
func (e environment) transferTime(bytes int) time.Duration {
	return time.Duration(bytes) * time.Second / time.Duration(e.bytesPerSecond())
}

// exchangeTime returns how long it takes at most until another machine has saved a small message and answered it.
func (e environment) exchangeTime() time.Duration { return e.link.RoundTrip + 2*e.syncTime }

// slack is what the environment adds to the time limit of a task: time for an election, new connections and a call, each
// of which may wait for a large command or a slow call.
func (e environment) slack() time.Duration {
	return 20*e.exchangeTime() + 2*e.lookupTime + 3*(e.transferTime(e.commandBytes)+e.callTime)
}

// callMax is how long a client waits for one call.
func (e environment) callMax() time.Duration { return 20*time.Second + e.slack() }

// taskMax is the timeout for any operation once the faults have ended.
func (e environment) taskMax() time.Duration { return 3*time.Minute + 4*e.slack() }

// allow waits for something that takes at most d on fast machines.
func (e environment) allow(d time.Duration) { time.Sleep(d + e.slack()) }
