// One run of a workflow's code: it is given the events of each turn, and says where it stands.
//
// The code runs until it waits after each single event. So a replay takes the same path, however the
// events were grouped into turns.
//
// A cancellation does not interrupt a step. The instance stops: it starts nothing new, and waits for
// its running steps and children. Only then is the code interrupted, and its work undone.

package workflow

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// defaultMaxBytes is the usual limit of a value, for a replay without a runtime.
const defaultMaxBytes = 4 << 20

// ending is how a run ends.
type ending struct {
	outcome, value string
	refusal        *wire.CodeError
}

// handler reads the input of a query or an update, and returns the call that answers it.
type handler func(input string) (call func() (any, error), err error)

// waiter settles its promise when its condition holds.
type waiter struct {
	promise   *promise
	condition func() bool
}

type unreadError struct {
	promise *promise
	place   string
}

type instance struct {
	scheduler
	run       string
	workflows map[string]*workflowDefinition
	workflow  *workflowDefinition
	journal   journal
	turn      wire.WorkflowTurn
	now       time.Time
	maxBytes  int

	isLive      atomic.Bool
	activations atomic.Int64

	signals, queuedUpdates []wire.TurnEvent
	waiters                []waiter
	queries, updates       map[string]handler
	compensations          []func() *Future[None]
	newPatches             []string
	newStatus              string
	unread                 []unreadError

	main, updating, undoing *coroutine
	isCancelled             bool
	// isCancelPending says whether the code has yet to see the cancellation.
	isCancelPending   bool
	isStopping        bool
	hasStoppedForUndo bool
	// outcome is how the function has ended. The run may still have to undo its work, before its ending.
	outcome, ending *ending
}

func newInstance(id, run string, workflows map[string]*workflowDefinition) *instance {
	return &instance{
		scheduler: scheduler{id: id, yielded: make(chan struct{}), strays: make(chan *fault, 1)},
		run:       run,
		workflows: workflows,
		journal:   journal{open: map[int32]*command{}, withdrawn: map[int32]bool{}},
		queries:   map[string]handler{},
		updates:   map[string]handler{},
	}
}

// replay fails with a divergence, or because the workflow is unknown.
func (in *instance) replay(turns []wire.WorkflowTurn, maxBytes int) error {
	for _, turn := range turns {
		// The limit may have been higher when the turn was stored.
		in.maxBytes = maxBytes
		for _, stored := range turn.Commands {
			in.maxBytes = max(in.maxBytes, len(stored.Input))
		}
		if err := in.apply(turn); err != nil {
			return err
		}
		if err := in.journal.match(turn.Commands, in.state); err != nil {
			return err
		}
		in.newPatches, in.newStatus = nil, ""
	}
	return nil
}

func (in *instance) advance(turn wire.WorkflowTurn, maxBytes int) error {
	in.isLive.Store(true)
	defer in.isLive.Store(false)
	in.maxBytes = maxBytes
	return in.apply(turn)
}

// result ends the turn that advance has run.
func (in *instance) result() wire.TurnResult {
	if in.err != nil {
		return raised(in.err)
	}
	result := wire.TurnResult{Outcome: outcomeWaiting, Patches: in.newPatches, Status: in.newStatus}
	in.newPatches, in.newStatus = nil, ""
	// While it stops, nothing new begins. At its end, nothing waits for a timer.
	result.Commands, result.Withdrawn = in.journal.flush(func(c *command) bool {
		return c.isMessage() || !in.isStopping && (in.ending == nil || c.isWork())
	})
	if in.ending == nil {
		return result
	}
	result.Outcome, result.Value, result.Error = in.ending.outcome, in.ending.value, in.ending.refusal
	if result.Outcome == outcomeContinued {
		result.Carried = slices.Concat(in.signals, in.queuedUpdates)
		if in.isCancelPending {
			result.Carried = append(result.Carried, wire.TurnEvent{Type: eventCancel})
		}
	} else if len(in.signals) > 0 {
		names := map[string]bool{}
		for _, signal := range in.signals {
			names[signal.Name] = true
		}
		slog.Warn("outrigger: a workflow has ended without taking signals", "workflow_id", in.id, "signals", slices.Sorted(maps.Keys(names)))
	}
	for _, one := range in.unread {
		if !one.promise.isRead {
			slog.Warn("outrigger: a workflow has ended without reading an error", "workflow_id", in.id, "place", one.place, "error", one.promise.err)
		}
	}
	return result
}

func raised(err error) wire.TurnResult {
	return wire.TurnResult{Outcome: outcomeRaised, Error: describe(err)}
}

// watch has the error of a promise logged if the code never reads it.
func (in *instance) watch(p *promise, place string) {
	p.then(func() {
		if p.err != nil && !isCancellation(p.err) {
			in.unread = append(in.unread, unreadError{p, place})
		}
	})
}

func never() bool { return false }

func (in *instance) waitFor(p *promise, condition func() bool) {
	if p.isSettled {
		return
	}
	in.waiters = append(in.waiters, waiter{p, condition})
	p.then(func() {
		in.waiters = slices.DeleteFunc(in.waiters, func(w waiter) bool { return w.promise == p })
	})
}

func (in *instance) isHandlingUpdate() bool { return in.updating != nil && !in.updating.isDone }

func (in *instance) apply(turn wire.WorkflowTurn) error {
	in.turn = turn
	if now := time.UnixMilli(int64(turn.Time)).UTC(); now.After(in.now) {
		in.now = now
	}
	for _, event := range turn.Events {
		in.activations.Add(1)
		if err := in.take(event); err != nil {
			return err
		}
		// The history loses an update that no handler takes. So its arrival alone must not wake a
		// condition, as one on the time.
		if event.Type == eventUpdate && !in.handleUpdate() {
			continue
		}
		in.runUntilIdle()
		for in.err == nil && in.ending == nil && (in.wake() || in.handleUpdate() || in.err != nil || in.end() || in.interrupt()) {
			in.runUntilIdle()
		}
	}
	return nil
}

func (in *instance) take(event wire.TurnEvent) error {
	switch event.Type {
	case eventStart:
		if in.workflow = in.workflows[event.Name]; in.workflow == nil {
			return faultf(typeNotRegistered, "no workflow is called %s", event.Name)
		}
		in.main = in.spawn(func() { in.runMain(event.Value) })
	case eventDone, eventFailed:
		if event.Number == nil {
			break
		}
		if c := in.journal.close(*event.Number); c != nil && in.isStopping && event.Type == eventFailed {
			// Such a failure is probably the stop's own doing. The interruption follows.
			c.onOutcome = nil
			in.journal.add(c)
		} else if c != nil {
			c.onOutcome(event)
		}
	case eventSignal:
		in.signals = append(in.signals, event)
	case eventUpdate:
		in.queuedUpdates = append(in.queuedUpdates, event)
	case eventCancel:
		in.cancel()
	}
	return nil
}

func (in *instance) cancel() {
	// An operator gives up a paused instance like this. A failed compensation is never skipped.
	if in.err != nil && in.undoing == nil {
		in.err = nil
		in.conclude(ending{outcome: outcomeCancelled})
	} else if in.isCancelled {
		return
	}
	in.isCancelled, in.isCancelPending = true, true
	if in.outcome == nil {
		in.beginToStop()
	}
}

func (in *instance) conclude(outcome ending) {
	if in.outcome == nil {
		in.outcome = &outcome
	}
}

func (in *instance) beginToStop() {
	in.isStopping = true
	for _, c := range in.journal.running() {
		in.journal.withdraw(c, true)
	}
}

// wake wakes one waiter, since what it does may end the condition of the next.
func (in *instance) wake() (hasWoken bool) {
	defer func() {
		if recovered := recover(); recovered != nil {
			in.fail(faultOf(recovered))
			hasWoken = true
		}
	}()
	for position, w := range in.waiters {
		// A condition that panics is not asked again, so that the instance can still be undone.
		in.waiters[position].condition = never
		holds := w.condition()
		in.waiters[position].condition = w.condition
		if holds {
			w.promise.settle(nil)
			return true
		}
	}
	return false
}

// handleUpdate starts the handler of the next update that has one, and refuses those before it.
func (in *instance) handleUpdate() (hasStarted bool) {
	// The type of an input may have its own code to read it.
	defer func() {
		if recovered := recover(); recovered != nil {
			in.fail(faultOf(recovered))
		}
	}()
	for len(in.queuedUpdates) > 0 && in.err == nil && !in.isHandlingUpdate() && in.outcome == nil && !in.isStopping {
		update := in.queuedUpdates[0]
		in.queuedUpdates = in.queuedUpdates[1:]
		reply := &command{message: wire.TurnCommand{Type: commandReply, Name: update.ID}, place: "the handler of " + update.Name, takesAnyInput: true}
		call, err := prepare(in.updates, "update", update.Name, update.Value)
		if err == nil {
			in.updating = in.spawn(func() { in.runUpdate(update.Name, call, reply) })
			return true
		}
		// The history leaves this reply out, so a replay would find no match for it, and send it again.
		if in.isLive.Load() {
			reply.message.Error = describe(err)
			in.journal.add(reply)
		}
	}
	return false
}

func (in *instance) interrupt() bool {
	if !in.isStopping || len(in.journal.running()) > 0 {
		return false
	}
	in.isStopping, in.isCancelPending = false, false
	for _, c := range in.journal.pending() {
		in.journal.withdraw(c, true)
		c.onInterrupt()
	}
	for _, w := range slices.Clone(in.waiters) {
		w.promise.cancel()
	}
	return true
}

func (in *instance) end() bool {
	switch {
	case in.outcome == nil || in.undoing != nil:
		return false
	case in.outcome.outcome == outcomeReturned || in.outcome.outcome == outcomeContinued:
		// An update that has begun gets its answer.
		if in.isHandlingUpdate() {
			return false
		}
		in.ending = in.outcome
	case !in.hasStoppedForUndo:
		// Other branches may still be at work, and may add compensations.
		in.hasStoppedForUndo = true
		in.beginToStop()
	case in.isStopping || in.isHandlingUpdate():
		return false
	default:
		in.undoing = in.spawn(in.undo)
	}
	return true
}

func (in *instance) state() string {
	switch {
	case in.err != nil:
		return fmt.Sprintf("the code fails with %q", in.err)
	case in.main == nil:
		return "the workflow has not begun"
	case in.outcome != nil:
		return fmt.Sprintf("the workflow at %s has ended", in.workflow.place)
	}
	return "the code waits at " + in.main.place
}
