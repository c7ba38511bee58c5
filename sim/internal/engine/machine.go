package engine

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// commandKind is the kind of a command for the simulator's state machine. Each command has a unique number and writes
// that number as its value, so a read reveals which command wrote it.
type commandKind uint8

const (
	commandSet    commandKind = 1 // stores the number in a register
	commandSwap   commandKind = 2 // stores the number if the register holds the expected value
	commandAppend commandKind = 3 // appends the number to a list
	commandLarge  commandKind = 4 // like commandSet, but returns a result above the size limit
	commandDue    commandKind = 5 // like commandSet, but also sets a timer in cluster time
)

// keysMax is the number of keys in a group. A plan may use fewer.
const keysMax = 32

// command is a decoded command. Its encoding is the kind, number, key and expected value, followed by padding of any
// length.
type command struct {
	kind   commandKind
	number uint32
	key    uint8
	expect uint32
}

const commandBytes = 10

func (c command) encode(size int) []byte {
	b := make([]byte, max(size, commandBytes))
	b[0], b[5] = byte(c.kind), c.key
	binary.BigEndian.PutUint32(b[1:], c.number)
	binary.BigEndian.PutUint32(b[6:], c.expect)
	for i := commandBytes; i < len(b); i++ {
		b[i] = byte(c.number) + byte(i)
	}
	return b
}

func decodeCommand(b []byte) command {
	return command{
		kind: commandKind(b[0]), key: b[5], number: binary.BigEndian.Uint32(b[1:]), expect: binary.BigEndian.Uint32(b[6:]),
	}
}

// keyValue is the value of one key: a register and a list.
type keyValue struct {
	register uint32
	list     []uint32
}

func (c *keyValue) hash(key int) uint64 {
	if c.register == 0 && len(c.list) == 0 {
		return 0
	}
	h := mixHash(uint64(key)+1, uint64(c.register))
	for _, v := range c.list {
		h = mixHash(h, uint64(v))
	}
	return h
}

func mixHash(a, b uint64) uint64 {
	x := (a ^ b + 0x9e3779b97f4a7c15) * 0xbf58476d1ce4e5b9
	return x ^ x>>31
}

// machine is the simulator's own state machine. It holds registers and lists, and includes its change count in every
// answer.
type machine struct {
	machineState
	oracle *groupOracle
	server raft.ServerID
	user   *userMachine // the user's state machine under test; nil if there is none
	// executing is true during a job step that executes entries. Restore uses it to distinguish a real rollback from a
	// trial restore.
	executing bool
	topics    statemachine.Topics

	program   *program
	told      machineRules
	toldLevel uint64
	run       raft.RunID           // the process run of its server
	admitted  map[uint32]admission // the latest admission result for each command, by command number
}

// machineState is the part of a machine that is saved in snapshots and in the machine's own storage. A rollback replaces
// the cells and the timer, but counts as one more change, so that the oracle can number all changes of a group.
type machineState struct {
	index       uint64 // the index of the last entry that changed the state
	count       uint64 // the number of changes so far
	historyHash uint64 // the hash of all changes, in order
	cells       [keysMax]keyValue
	cellHashes  [keysMax]uint64 // the hash of each cell
	cellHashSum uint64          // the sum of cellHashes
	due         int64
	rules       machineRules // the version and schema of the state
	flaw        uint64       // not zero after a defect has changed the state; only StateHash depends on it
	onTrial     bool         // the state is that of a trial restore
	trialStep   uint64       // the step of the world that has made that restore
}

// The delay of a timer, and how late the timer may fire when nothing fails. Both are in cluster time.
const (
	timerDelayNanos       = int64(300e6)
	timerLatenessMaxNanos = int64(1e9)
)

// restoredDescription describes a state machine after Restore, in failure messages.
const restoredDescription = "is restored from a snapshot"

func newMachine(o *groupOracle, who raft.ServerID, p *program) *machine {
	m := &machine{oracle: o, server: who, program: p, admitted: map[uint32]admission{}}
	m.rules.version = p.lowest
	if o.world.userOracle != nil {
		m.user = o.world.userOracle.newMachine(who, p)
	}
	return m
}

// hash returns a hash of the whole state.
func (m *machine) hash() uint64 { return mixHash(m.historyHash, m.cellHashSum+uint64(m.due)) }

// Apply implements statemachine.StateMachine.
func (m *machine) Apply(e statemachine.Entry) []byte {
	result := m.apply(e)
	if m.user != nil {
		m.user.apply(m.count, e)
	}
	return result
}

func (m *machine) apply(e statemachine.Entry) []byte {
	m.checkRulesAt(e.Index)
	m.checkLevelOf(e)
	c := decodeCommand(e.Command)
	cell := &m.cells[c.key%keysMax]
	was := cell.register
	m.count++
	result := binary.BigEndian.AppendUint64(make([]byte, 0, 16), m.count)
	switch c.kind {
	case commandSwap:
		if was == c.expect {
			cell.register = c.number
			result = append(result, 1)
		} else {
			result = append(result, 0)
		}
	case commandAppend:
		cell.list = append(cell.list, c.number)
		was = uint32(len(cell.list))
	case commandDue, commandDueLate:
		m.due = e.Time + timerDelayNanos
		if c.kind == commandDueLate {
			m.due = e.Time + int64(restartedTimer)
		}
		fallthrough
	default:
		cell.register = c.number
	}
	result = binary.BigEndian.AppendUint32(result, was)
	if c.kind == commandLarge {
		result = make([]byte, m.oracle.resultMax+1)
	}
	k := int(c.key % keysMax)
	m.topics.Changed(topicOf(uint8(k)))
	m.cellHashSum -= m.cellHashes[k]
	m.cellHashes[k] = cell.hash(k)
	m.cellHashSum += m.cellHashes[k]
	m.recordChange(e.Index, uint64(c.number)<<8|uint64(c.kind))
	m.oracle.recordExecution(m, c, e, result)
	return m.applyDefect(c, e.Index, result)
}

func (m *machine) recordChange(index, what uint64) {
	m.checkNotOnTrial("executes an entry")
	if index <= m.index {
		m.oracle.world.fail(checkApplyOrder, "server %d applies entry %d after entry %d", m.server, index, m.index)
	}
	m.index = index
	m.historyHash = mixHash(m.historyHash, what^index<<20)
}

// NextDue implements statemachine.Scheduled.
func (m *machine) NextDue() (int64, bool) {
	if m.user != nil {
		return m.user.nextDue(m.due)
	}
	return m.due, m.due != 0
}

// Expire implements statemachine.Scheduled.
func (m *machine) Expire(index uint64, nanos int64) {
	m.oracle.world.countSituation(sawClockEntry)
	m.checkRulesAt(index)
	due := m.due != 0 && m.due <= nanos
	if !due && !m.user.isScheduled() {
		return
	}
	if due {
		m.due = 0
	}
	m.count++
	m.recordChange(index, uint64(nanos))
	m.oracle.recordExpiry(m, index)
	if m.user != nil {
		m.user.expire(m.count, index, nanos)
	}
}

// Query implements statemachine.StateMachine. It returns the change count, and the register and list of one key.
func (m *machine) Query(q []byte) ([]byte, error) {
	m.checkNotOnTrial("answers a query")
	m.checkTold("answers a query")
	if m.user != nil && len(q) > 0 {
		m.user.query(m.count, q[1:])
		q = q[:1]
	}
	if len(q) > waitQueryBytes {
		if err := m.notYet(decodeWaitCondition(q)); err != nil {
			return nil, err
		}
		q = q[:1]
	}
	if len(q) != 1 || q[0] >= keysMax {
		return nil, fmt.Errorf("invalid query key %q: it must be one byte below %d", q, keysMax)
	}
	cell := &m.cells[q[0]]
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 12+4*len(cell.list)), m.count)
	b = binary.BigEndian.AppendUint32(b, cell.register)
	for _, v := range cell.list {
		b = binary.BigEndian.AppendUint32(b, v)
	}
	return b, nil
}

// Snapshot implements statemachine.StateMachine.
func (m *machine) Snapshot() (statemachine.Snapshot, error) {
	if m.onTrial && m.trialStep == m.oracle.world.steps {
		// The trial itself measures the state, to notice a Restore that merges. Nothing could restore this snapshot.
		return statemachine.Encoded(nil), nil
	}
	m.oracle.checkMachineState(m, "captures a snapshot")
	m.checkTold("captures a snapshot")
	var b []byte
	for _, v := range [...]uint64{m.index, m.count, m.historyHash, uint64(m.due), m.rules.version, m.rules.schema, m.flaw} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	for k := range m.cells {
		c := &m.cells[k]
		b = binary.BigEndian.AppendUint32(b, c.register)
		b = binary.BigEndian.AppendUint32(b, uint32(len(c.list)))
		for _, v := range c.list {
			b = binary.BigEndian.AppendUint32(b, v)
		}
	}
	for i := range m.oracle.world.plan.StateBytes {
		b = append(b, byte(i)^byte(m.count))
	}
	b = append(b, make([]byte, backupMarkBytes)...)
	if m.user != nil {
		return m.user.snapshot(m.count, b)
	}
	return statemachine.Encoded(b), nil
}

// Restore implements statemachine.StateMachine.
func (m *machine) Restore(r io.Reader) error {
	userPart := r
	if m.user != nil {
		own, err := readSimPart(r)
		if err != nil {
			return err
		}
		r = own
	}
	before := m.machineState
	mark, err := m.readState(r)
	if err == nil && m.user != nil {
		err = m.user.restore(userPart)
	}
	if err != nil {
		return err
	}
	m.oracle.checkMachineState(m, restoredDescription)
	m.checkTold(restoredDescription)
	m.told = machineRules{} // Forget the rules, because a real machine may keep them in the state that Restore replaces.
	if m.activeDefect(server.DifferenceRestore) != nil {
		m.flaw = 1
	}
	if mark != 0 {
		return m.restoreBackup(m.oracle.world.rollbacks[mark-1], &before)
	}
	m.executing = true // After a trial restore, the server restores its own snapshot and replays its log in one step.
	return nil
}

// readState replaces machineState with the snapshot in r. It returns the snapshot's last field, which is the rollback's
// number in a backup, and otherwise 0.
func (m *machine) readState(r io.Reader) (mark uint32, err error) {
	var head [7]uint64
	if err := binary.Read(r, binary.BigEndian, head[:]); err != nil {
		return 0, err
	}
	m.machineState = machineState{index: head[0], count: head[1], historyHash: head[2], due: int64(head[3]), rules: machineRules{m.program.viewVersion(head[4]), head[5]}, flaw: head[6]}
	for k := range m.cells {
		var two [2]uint32
		if err := binary.Read(r, binary.BigEndian, two[:]); err != nil {
			return 0, err
		}
		c := &m.cells[k]
		c.register, c.list = two[0], make([]uint32, two[1])
		if err := binary.Read(r, binary.BigEndian, c.list); err != nil {
			return 0, err
		}
		m.cellHashes[k] = c.hash(k)
		m.cellHashSum += m.cellHashes[k]
	}
	rest, err := io.ReadAll(r)
	if err != nil {
		return 0, err
	}
	padding := m.oracle.world.plan.StateBytes
	if len(rest) != padding+backupMarkBytes {
		return 0, fmt.Errorf("sim: a snapshot ends with %d bytes instead of %d", len(rest), padding+backupMarkBytes)
	}
	for i, got := range rest[:padding] {
		if got != byte(i)^byte(m.count) {
			m.oracle.world.fail(checkSnapshot, "server %d group %d is restored from a snapshot in which byte %d of %d is wrong", m.server, m.oracle.group, i, len(rest))
		}
	}
	return binary.BigEndian.Uint32(rest[padding:]), nil
}

// batchMachine is the simulator's state machine with support for batches.
type batchMachine struct{ *machine }

// ApplyBatch implements statemachine.BatchApplier.
func (m batchMachine) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	first := m.count + 1
	for i := range entries {
		results[i] = m.apply(entries[i])
	}
	if m.user != nil {
		m.user.applyBatch(first, entries)
	}
}
