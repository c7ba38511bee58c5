package sim

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// OrderKind is the kind of an Order.
type OrderKind uint8

// The kinds of admin requests. Server, N and For in the comments are fields of Order.
const (
	OrderAdd      OrderKind = iota // adds Server as a voter
	OrderLearn                     // adds Server as a learner
	OrderPromote                   // makes the learner Server a voter
	OrderDemote                    // makes the voter Server a learner
	OrderRemove                    // removes Server
	OrderReplace                   // replaces the store of Server in every group; For is how long the old server is down
	OrderAddress                   // changes the address of Server
	OrderSeveral                   // makes several changes in one request, selected by N
	OrderCancel                    // cancels a change whose new servers are catching up
	OrderTransfer                  // transfers leadership to Server, or to the best other voter if Server is the leader
	OrderStepDown                  // makes the leader step down
	orderKinds
)

var orderNames = [orderKinds]string{
	OrderAdd: "add", OrderLearn: "add as a learner", OrderPromote: "promote", OrderDemote: "demote", OrderRemove: "remove", OrderReplace: "replace",
	OrderAddress: "change the address of", OrderSeveral: "change several of", OrderCancel: "cancel, for", OrderTransfer: "transfer leadership to", OrderStepDown: "have the leader step down, for",
}

// String returns the kind's name.
func (k OrderKind) String() string { return orderNames[k] }

// Order is an admin request to the leader of a group. It is skipped if it is impossible at its time, and repeated if
// the leader refuses it for the moment.
type Order struct {
	At     time.Duration
	Kind   OrderKind
	Group  int // from 0
	Server int // position among the eligible servers, from 0; -1: the leader
	N      int
	For    time.Duration
	Forced bool
	Ambush Ambush
}

// Ambush is a fault that begins when a membership change reaches a certain stage.
type Ambush struct {
	Stage stage
	Fault Fault // Fault.At is the delay after the change reaches Stage
}

// stage is how far a change has come at the leader.
type stage uint8

const (
	stageNone    stage = iota
	stageCatchUp       // the entry that begins it stands in the log
	stageJoint         // the joint one stands there
	stageLeaving       // the one that ends it stands there
	stageSettled       // which is committed
	stages
)

var stageNames = [stages]string{stageCatchUp: "new members are catching up", stageJoint: "the change enters the joint phase", stageLeaving: "the change leaves the joint phase", stageSettled: "the change is complete"}

// String describes the request in one line.
func (o *Order) String() string {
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

// orderWeights is how often each kind is planned.
var orderWeights = [orderKinds]int{
	OrderAdd: 14, OrderLearn: 6, OrderPromote: 6, OrderDemote: 5, OrderRemove: 10, OrderReplace: 12, OrderAddress: 3, OrderSeveral: 12,
	OrderCancel: 3, OrderTransfer: 12, OrderStepDown: 3,
}

// ambushes are the kinds of faults that wait for a stage.
var ambushes = []FaultKind{
	FaultCrash, FaultCrash, FaultCrash, FaultIsolate, FaultIsolate, FaultPartition, FaultPartition, FaultPause, FaultMute, FaultHungSave, FaultHungDisk, FaultCrashAll,
	FaultSnapshot, FaultPowerCut, FaultDiverge, FaultWipe,
}

// plantOperator decides whether a plan has an operator. Two plans of three that lean to nothing have one.
func (p *Plan) plantOperator(r *rand.Rand) {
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

// plantOrders plans what an operator asks for.
func (p *Plan) plantOrders(r *rand.Rand) {
	if p.Spares == 0 {
		return
	}
	weights, sum := orderWeights, 0
	for k := range weights { // every plan has a taste of its own
		weights[k] *= pick(r, 0, 1, 1, 2, 4)
		sum += weights[k]
	}
	for range 4 + r.IntN(10) {
		if sum == 0 {
			return
		}
		n, kind := r.IntN(sum), OrderKind(0)
		for n >= weights[kind] {
			n -= weights[kind]
			kind++
		}
		p.Orders = append(p.Orders, p.order(r, kind))
	}
	sortBy(p.Orders, func(o *Order) time.Duration { return o.At })
}

func (p *Plan) order(r *rand.Rand, kind OrderKind) Order {
	timeout := p.ElectionTimeoutMax
	o := Order{
		At: upTo(r, p.Trouble), Kind: kind, Group: r.IntN(p.Groups), Server: r.IntN(64), N: r.IntN(1 << 16),
		For: upTo(r, 8*timeout), Forced: r.IntN(6) == 0,
	}
	if r.IntN(4) == 0 {
		o.Server = leaderServer
	}
	if len(p.Faults) > 0 && r.IntN(3) == 0 { // trouble comes in company
		o.At = max(0, p.Faults[r.IntN(len(p.Faults))].At+upTo(r, timeout)-timeout/2)
	}
	if kind < OrderCancel && r.IntN(2) == 0 {
		f := p.fault(r, pick(r, ambushes...))
		if f.Kind == FaultCrash {
			f.N = r.IntN(pick(r, 1, 2, 12))
		}
		if f.At = upTo(r, pick(r, 1, p.DelayMax, timeout/2)); r.IntN(3) > 0 {
			f.Server = leaderServer
		}
		if f.Server == leaderServer {
			f.N = f.N/p.Groups*p.Groups + o.Group
		}
		o.Ambush = Ambush{Stage: stage(1 + r.IntN(int(stages)-1)), Fault: f}
	}
	return o
}
