package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// ChangeMembership changes the members of a group, and returns the new membership when it is committed. The change is
// made completely or not at all. Only the leader accepts it. New voters receive the log first, and vote when they have
// caught up. You may repeat the call with the same change.
//
// Check errors in this order:
//
//   - ErrUnknown: the change may have begun; if so, it continues. Repeat the call, or see Members.
//   - ErrChangeGivenUp: a new server did not catch up, or the change was cancelled. The group has its old members.
//   - ErrChangeImpossible, ErrChangeOpen, ErrChangeMoved, ErrChangeUnsafe: nothing was changed.
//   - ErrBusy that matches raft.ErrChangeEarly: nothing was changed. The leader is not ready yet; try again soon.
func (s *Server) ChangeMembership(ctx context.Context, group raft.GroupID, change raft.MembershipChange) (raft.MembershipAt, error) {
	return awaitValue(ctx, s, ErrUnknown, ParseMembership, func(w *waiter) { s.SubmitChange(group, change, w) })
}

// PlanMembership returns what ChangeMembership would do now, without changing anything. Only the leader can answer. If
// it would refuse the change, the plan's Refused says why; if Refused matches ErrBusy, try again soon.
func (s *Server) PlanMembership(ctx context.Context, group raft.GroupID, change raft.MembershipChange) (raft.MembershipPlan, error) {
	return awaitValue(ctx, s, ErrNotSent, ParsePlan, func(w *waiter) { s.SubmitPlan(group, change, w) })
}

// Members returns the committed membership as of some moment after the call began. It shows a change that is in
// progress.
func (s *Server) Members(ctx context.Context, group raft.GroupID) (raft.MembershipAt, error) {
	return awaitValue(ctx, s, ErrNotSent, ParseMembership, func(w *waiter) { s.SubmitMembers(group, w) })
}

// TransferLeadership transfers leadership from this server to the voter to, or to the best other voter if to is 0. It
// returns when this server has stepped down. Proposals wait meanwhile, and are not lost. If to is already leader, it
// does nothing.
//
// It takes at most an election timeout. After ErrTransferFailed, ErrTransferTarget and ErrTransferOpen, this server is
// still leader. After ErrUnknown it is no longer leader, and the new leader is not known yet.
func (s *Server) TransferLeadership(ctx context.Context, group raft.GroupID, to raft.ServerID) error {
	_, err := s.await(ctx, ErrUnknown, func(w *waiter) { s.SubmitTransfer(group, to, w) })
	return err
}

// StepDown makes this server step down as leader, even if no other server can take over. Then there is no leader until
// the next election.
func (s *Server) StepDown(ctx context.Context, group raft.GroupID) error {
	_, err := s.await(ctx, ErrUnknown, func(w *waiter) { s.SubmitStepDown(group, w) })
	return err
}

// SubmitChange is ChangeMembership without waiting. Read the result that done receives with ParseMembership.
func (s *Server) SubmitChange(group raft.GroupID, change raft.MembershipChange, done Completion) {
	change.Changes = slices.Clone(change.Changes)
	s.submitOrder(group, order{kind: orderChange, change: change, done: done})
}

// SubmitPlan is PlanMembership without waiting. Read the result that done receives with ParsePlan.
func (s *Server) SubmitPlan(group raft.GroupID, change raft.MembershipChange, done Completion) {
	change.Changes = slices.Clone(change.Changes)
	s.submitOrder(group, order{kind: orderPlan, change: change, done: done})
}

// SubmitTransfer is TransferLeadership without waiting. done receives no result.
func (s *Server) SubmitTransfer(group raft.GroupID, to raft.ServerID, done Completion) {
	s.submitOrder(group, order{kind: orderTransfer, to: to, done: done})
}

// SubmitStepDown is StepDown without waiting. done receives no result.
func (s *Server) SubmitStepDown(group raft.GroupID, done Completion) {
	s.submitOrder(group, order{kind: orderStepDown, done: done})
}

// SubmitMembers is Members without waiting. Read the result that done receives with ParseMembership.
func (s *Server) SubmitMembers(group raft.GroupID, done Completion) {
	g, err := s.find(group)
	if err != nil {
		done.Complete(nil, err)
		return
	}
	s.SubmitBarrier(group, g.replica.MembersAfter(done))
}

// MembersAfter returns a Completion for Inputs.Barrier. It passes the committed membership to done, for
// ParseMembership. It is for programs that run a Replica themselves.
func (r *Replica) MembersAfter(done Completion) Completion { return membersAsked{r, done} }

// membersAsked answers with the members once the moment has come from which on the answer is linearizable.
type membersAsked struct {
	r    *Replica
	done Completion
}

// Complete implements Completion.
func (m membersAsked) Complete(_ []byte, err error) {
	var result []byte
	if err == nil {
		result, err = wire.EncodeClientValue(wire.ClientMembershipOf(m.r.CommittedMembership()))
	}
	m.done.Complete(result, err)
}

func (s *Server) submitOrder(group raft.GroupID, o order) {
	g, err := s.find(group)
	if err == nil {
		err = g.inbox.order(o)
	}
	if err != nil {
		o.done.Complete(nil, err)
		return
	}
	g.wake()
}

// order is what is asked of a group's members or of its leadership.
type order struct {
	kind   orderKind
	change raft.MembershipChange
	to     raft.ServerID // who is to lead; zero: the best
	done   Completion

	patience time.Duration // how long it waits for a successor that can answer; zero: an election timeout
	by       time.Duration // when that has ended; zero: it has not begun
}

type orderKind uint8

const (
	orderChange   orderKind = 1
	orderPlan     orderKind = 2
	orderTransfer orderKind = 3
	orderStepDown orderKind = 4
	orderLeave    orderKind = 5 // a transfer to the best, by a server that is to close
)

// ordersMax is how many orders of a kind may be under way in a group. They are a person's, or a tool's.
const ordersMax = 64

// ChangeMembership adds a membership change to the inputs. Read the result with ParseMembership. It is for programs
// that run a Replica themselves.
func (in *Inputs) ChangeMembership(c raft.MembershipChange, done Completion) {
	in.orders = append(in.orders, order{kind: orderChange, change: c, done: done})
}

// PlanMembership adds a request to plan a membership change. Read the result with ParsePlan. It is for
// programs that run a Replica themselves.
func (in *Inputs) PlanMembership(c raft.MembershipChange, done Completion) {
	in.orders = append(in.orders, order{kind: orderPlan, change: c, done: done})
}

// TransferLeadership adds a transfer of leadership. It is for programs that run a Replica themselves.
func (in *Inputs) TransferLeadership(to raft.ServerID, done Completion) {
	in.orders = append(in.orders, order{kind: orderTransfer, to: to, done: done})
}

// StepDown adds a request to step down as leader. It is for programs that run a Replica themselves.
func (in *Inputs) StepDown(done Completion) {
	in.orders = append(in.orders, order{kind: orderStepDown, done: done})
}

// order takes an order. Its bytes count into no bound, because there are few.
func (b *inbox) order(o order) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.closed != nil:
		return b.closed
	case len(b.in.orders) >= ordersMax:
		return fmt.Errorf("%w: %d admin requests for this group are waiting", ErrBusy, len(b.in.orders))
	}
	b.in.orders = append(b.in.orders, o)
	return nil
}

// orderState is what the replica's orders wait for.
type orderState struct {
	changes   []order // begun; answered when a membership without an open change is committed
	transfers []order // begun; answered when the transfer has ended
	retiring  []order // to give leadership up without a successor, in the next turn
	to        raft.ServerID
	leaving   []order // leadership is gone; answered when the next leader is known
	awaiting  []order // not begun: they wait for a successor that can answer

	inTheWay string // of the newcomer that a change was given up for

	memberships []raft.MembershipAt // the newest that is committed, and those behind it in the log
	removed     bool                // told as an event already
}

// order begins what was asked for in this turn.
func (r *Replica) order(now time.Duration, in *Inputs) {
	for ; in.ordered < len(in.orders); in.ordered++ {
		o := in.orders[in.ordered]
		switch o.kind {
		case orderChange:
			r.orderChange(now, o)
		case orderPlan:
			plan, err := r.node.PlanMembership(now, o.change)
			r.hearNewcomers(&plan)
			refused := r.refuseAddresses(o.change)
			if refused == nil {
				refused = r.changeRefusal(plan.Refused)
			}
			r.answerOrder(o, wire.ClientPlanOf(plan, refused), r.changeRefusal(err))
		case orderTransfer, orderStepDown:
			r.orderTransfer(now, o)
		case orderLeave:
			r.orderLeave(now, o)
		}
	}
}

// answerOrder answers an order with a value, encoded as clients are sent it.
func (r *Replica) answerOrder(o order, value any, err error) {
	if err != nil {
		r.answer(o.done, nil, err)
		return
	}
	result, err := wire.EncodeClientValue(value)
	r.answer(o.done, result, err)
}

// dropOrders answers those whose order this server cannot bring to its end, because it does not lead any more.
func (r *Replica) dropOrders() {
	changes, going, awaiting := r.orders.changes, slices.Concat(r.orders.transfers, r.orders.retiring), r.orders.awaiting
	r.orders.changes, r.orders.transfers, r.orders.retiring, r.orders.awaiting = nil, nil, nil, nil
	for _, o := range awaiting {
		if o.kind == orderTransfer {
			r.answer(o.done, nil, r.notLeader()) // nothing was begun, and somebody else may lead than who was to
		} else {
			r.gone(o)
		}
	}
	for _, o := range changes {
		r.answer(o.done, nil, errUnknownChange)
	}
	for _, o := range going {
		r.gone(o)
	}
}

// stopOrders answers every order that is under way in a replica that stops.
func (r *Replica) stopOrders(why error) {
	for _, list := range [][]order{r.orders.changes, r.orders.transfers, r.orders.retiring, r.orders.leaving, r.orders.awaiting} {
		for _, o := range list {
			r.answer(o.done, nil, unknown(why))
		}
	}
	r.orders.changes, r.orders.transfers, r.orders.retiring, r.orders.leaving, r.orders.awaiting = nil, nil, nil, nil, nil
}

// ParseMembership decodes the result of SubmitMembers and SubmitChange. Errors match ErrMalformed.
func ParseMembership(result []byte) (raft.MembershipAt, error) { return wire.ParseMembership(result) }

// ParsePlan decodes the result of SubmitPlan. Errors match ErrMalformed.
func ParsePlan(result []byte) (raft.MembershipPlan, error) { return wire.ParsePlan(result) }
