// How a workflow runs steps with their attempts, and children.

package workflow

import (
	"slices"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

// Run runs the step, and waits. Its error is the step's outrigger.Reject, a [StepError],
// [ErrInvalidValue] or [ErrCancelled].
func (s *Step[In, Out]) Run(ctx *Context, input In) (Out, error) {
	return s.Start(ctx, input).Get(ctx)
}

// Start is [Step.Run] without the wait.
func (s *Step[In, Out]) Start(ctx *Context, input In) *Future[Out] {
	return startWith[Out](s.work(ctx.instance, ctx.instance.enterToStart()), input)
}

// Compensate has the step run if the workflow is cancelled or returns outrigger.Reject; the last one first.
func (s *Step[In, Out]) Compensate(ctx *Context, input In) {
	in := ctx.instance
	in.enterToChange()
	w := s.work(in, callerPlace())
	w.message.Input = in.mustDump(input, "the input of "+w.title)
	in.compensations = append(in.compensations, func() *Future[None] { return start[None](w) })
}

func (s *Step[In, Out]) work(in *instance, place string) *work {
	d := s.definition
	message := wire.TurnCommand{Type: commandStep, Name: d.name, App: d.app}
	return &work{instance: in, title: d.title(), place: place, message: message, retry: &s.retry, takesAnyInput: d.takesAnyInput}
}

// RunChild runs the workflow as a child, and waits as [Step.Run] does. The id "" lets the runtime choose one.
func (w *Workflow[In, Out]) RunChild(ctx *Context, id string, input In) (Out, error) {
	return w.StartChild(ctx, id, input).Get(ctx)
}

// StartChild is [Workflow.RunChild] without the wait.
func (w *Workflow[In, Out]) StartChild(ctx *Context, id string, input In) *Future[Out] {
	d, in := w.definition, ctx.instance
	message := wire.TurnCommand{Type: commandChild, Name: d.name, App: d.app, ID: id}
	return startWith[Out](&work{instance: in, title: d.title(), place: in.enterToStart(), message: message}, input)
}

// work is a step with its attempts, or a child workflow, until its promise is settled.
type work struct {
	instance      *instance
	title, place  string
	message       wire.TurnCommand
	retry         *Retry
	takesAnyInput bool

	promise  *promise
	succeed  func(value string)
	command  *command
	attempts int
}

func startWith[Out any](w *work, input any) *Future[Out] {
	var err error
	if w.message.Input, err = dump(input, "the input of "+w.title, w.instance.maxBytes); err != nil {
		failed := &Future[Out]{}
		failed.settle(err)
		w.instance.watch(&failed.promise, w.place)
		return failed
	}
	return start[Out](w)
}

func start[Out any](w *work) *Future[Out] {
	future := &Future[Out]{}
	w.promise = &future.promise
	w.succeed = func(value string) { future.resolve(load[Out](value, "the result of "+w.title)) }
	w.attempt()
	future.then(func() { w.instance.journal.withdraw(w.command, true) })
	w.instance.watch(w.promise, w.place)
	return future
}

func (w *work) ask(message wire.TurnCommand, then func(wire.TurnEvent)) {
	w.command = w.instance.journal.add(&command{message, w.place, then, w.promise.cancel, w.takesAnyInput})
}

func (w *work) attempt() {
	w.attempts++
	w.ask(w.message, w.end)
}

func (w *work) end(event wire.TurnEvent) {
	switch failure := event.Error; {
	case w.promise.isSettled:
	case failure == nil:
		w.succeed(event.Value)
	case w.retry != nil && w.isRetried(event):
		w.message.ID = event.ID
		at := millis(w.instance.now.Add(w.retry.pauseAfter(w.attempts)))
		w.ask(wire.TurnCommand{Type: commandBackoff, Name: event.ID, At: at}, func(wire.TurnEvent) { w.attempt() })
	case failure.Type == typeRejected:
		w.promise.settle(outrigger.Reject(failure.Message))
	default:
		w.promise.settle(&StepError{failure.Type, failure.Message, w.title, w.place})
	}
}

func (w *work) isRetried(event wire.TurnEvent) bool {
	// A replay follows the history, so a deploy may change the policy.
	if !w.instance.isLive.Load() {
		return slices.ContainsFunc(w.instance.turn.Commands, func(stored wire.TurnCommand) bool {
			return stored.Type == commandBackoff && stored.Name == event.ID
		})
	}
	return !event.Error.Permanent && w.attempts < w.retry.Attempts
}
