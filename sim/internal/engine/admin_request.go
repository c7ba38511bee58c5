package engine

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// AdminKind is the kind of an AdminRequest.
type AdminKind uint8

// The kinds of admin requests. Server, N and For in the comments are fields of AdminRequest.
const (
	AdminAddVoter      AdminKind = iota // adds Server as a voter
	AdminAddLearner                     // adds Server as a learner
	AdminPromote                        // makes the learner Server a voter
	AdminDemote                         // makes the voter Server a learner
	AdminRemove                         // removes Server
	AdminReplace                        // replaces the store of Server in every group; For is how long the old server is down
	AdminChangeAddress                  // changes the address of Server
	AdminChangeSeveral                  // makes several changes in one request, selected by N
	AdminCancel                         // cancels a change whose new servers are catching up
	AdminTransfer                       // transfers leadership to Server, or to the best other voter if Server is the leader
	AdminStepDown                       // makes the leader step down
	adminKinds
)

var adminNames = [adminKinds]string{
	AdminAddVoter: "add", AdminAddLearner: "add as a learner", AdminPromote: "promote", AdminDemote: "demote", AdminRemove: "remove", AdminReplace: "replace",
	AdminChangeAddress: "change the address of", AdminChangeSeveral: "change several of", AdminCancel: "cancel, for", AdminTransfer: "transfer leadership to", AdminStepDown: "have the leader step down, for",
}

// String returns the kind's name.
func (k AdminKind) String() string { return adminNames[k] }

// AdminRequest is a request to the leader of a group. It is skipped if it is impossible when it is due, and retried if
// the leader refuses it temporarily.
type AdminRequest struct {
	At     time.Duration
	Kind   AdminKind
	Group  int // zero-based index of the group
	Server int // position among the eligible servers, from 0; -1: the leader
	N      int
	For    time.Duration
	Forced bool
	Ambush StageFault
}

// StageFault is a fault that begins when a membership change reaches a certain stage.
type StageFault struct {
	Stage stage
	Fault Fault // Fault.At is the delay after the change reaches Stage
}

// stage is the progress of a membership change on the leader.
type stage uint8

const (
	stageNone    stage = iota
	stageCatchUp       // the entry that starts the change is in the log
	stageJoint         // the joint membership is in the log
	stageLeaving       // the final membership is in the log
	stageSettled       // the final membership is committed
	stageCount
)

var stageNames = [stageCount]string{stageCatchUp: "new members are catching up", stageJoint: "the change enters the joint phase", stageLeaving: "the change leaves the joint phase", stageSettled: "the change is complete"}

// String describes the request in one line.
func (o *AdminRequest) String() string {
	who := fmt.Sprintf("server %d", o.Server+1)
	if o.Server == leaderServer {
		who = "the leader"
	}
	s := fmt.Sprintf("at %v: ORDER to group %d: %s %s, n %d, for %v, forced %t", o.At, o.Group+1, o.Kind, who, o.N, o.For, o.Forced)
	if o.Ambush.Stage != stageNone {
		s += fmt.Sprintf("; when %s, %v", stageNames[o.Ambush.Stage], &o.Ambush.Fault)
	}
	return s
}

// adminWeights holds the relative frequency of each kind of admin request in plans.
var adminWeights = [adminKinds]int{
	AdminAddVoter: 14, AdminAddLearner: 6, AdminPromote: 6, AdminDemote: 5, AdminRemove: 10, AdminReplace: 12, AdminChangeAddress: 3, AdminChangeSeveral: 12,
	AdminCancel: 3, AdminTransfer: 12, AdminStepDown: 3,
}

// stageFaultKinds are the kinds of faults that a StageFault can have.
var stageFaultKinds = []FaultKind{
	FaultCrash, FaultCrash, FaultCrash, FaultIsolate, FaultIsolate, FaultPartition, FaultPartition, FaultPause, FaultMute, FaultHungSave, FaultHungDisk, FaultCrashAll,
	FaultSnapshot, FaultPowerCut, FaultDiverge, FaultWipe,
}

// chooseOperator decides whether the plan has admin requests. They are enabled in two thirds of the plans that have
// neither Lossy nor Shape set.
func (p *Plan) chooseOperator(r *rand.Rand) {
	if p.Lossy || p.Shape != ShapeNone || r.IntN(3) == 0 {
		return
	}
	p.Groups = min(p.Groups, 2)
	p.Spares = 1 + r.IntN(3)
	if r.IntN(3) == 0 {
		for range p.Servers + p.Spares {
			p.Priorities = append(p.Priorities, uint8(r.IntN(3)))
		}
	}
	p.JoinTimeout = p.ElectionTimeoutMax * time.Duration(3+r.IntN(5))
}

// addAdminRequests adds random admin requests to the plan.
func (p *Plan) addAdminRequests(r *rand.Rand) {
	if p.Spares == 0 {
		return
	}
	weights, sum := adminWeights, 0
	for k := range weights { // Each plan scales the weights randomly.
		weights[k] *= pick(r, 0, 1, 1, 2, 4)
		sum += weights[k]
	}
	for range 4 + r.IntN(10) {
		if sum == 0 {
			return
		}
		n, kind := r.IntN(sum), AdminKind(0)
		for n >= weights[kind] {
			n -= weights[kind]
			kind++
		}
		p.Orders = append(p.Orders, p.randomAdminRequest(r, kind))
	}
	sortBy(p.Orders, func(o *AdminRequest) time.Duration { return o.At })
}

func (p *Plan) randomAdminRequest(r *rand.Rand, kind AdminKind) AdminRequest {
	timeout := p.ElectionTimeoutMax
	o := AdminRequest{
		At: randomDuration(r, p.Trouble), Kind: kind, Group: r.IntN(p.Groups), Server: r.IntN(64), N: r.IntN(1 << 16),
		For: randomDuration(r, 8*timeout), Forced: r.IntN(6) == 0,
	}
	if r.IntN(4) == 0 {
		o.Server = leaderServer
	}
	if len(p.Faults) > 0 && r.IntN(3) == 0 { // Place some requests close to a fault.
		o.At = max(0, p.Faults[r.IntN(len(p.Faults))].At+randomDuration(r, timeout)-timeout/2)
	}
	if kind < AdminCancel && r.IntN(2) == 0 {
		f := p.randomFault(r, pick(r, stageFaultKinds...))
		if f.Kind == FaultCrash {
			f.N = r.IntN(pick(r, 1, 2, 12))
		}
		f.At = randomDuration(r, pick(r, 1, p.DelayMax, timeout/2))
		if r.IntN(3) > 0 {
			f.Server = leaderServer
		}
		if f.Server == leaderServer {
			f.N = f.N/p.Groups*p.Groups + o.Group
		}
		o.Ambush = StageFault{Stage: stage(1 + r.IntN(int(stageCount)-1)), Fault: f}
	}
	return o
}
