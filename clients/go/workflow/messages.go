// Signals, queries and updates, as the code of a workflow sees them.

package workflow

import (
	"slices"
	"strings"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// Signal is a message to a workflow. Signals wait in a queue until the workflow takes them.
type Signal[T any] struct{ name string }

// NewSignal declares a signal with the type of its data, which may be [None].
func NewSignal[T any](name string) Signal[T] { return Signal[T]{checkedName(name)} }

// Receive takes the oldest signal of this name that has arrived, or waits for one.
func (s Signal[T]) Receive(ctx *Context) (T, error) {
	return s.Next(ctx).Get(ctx)
}

// ReceiveWithin is [Signal.Receive] with a timeout, at which it returns false.
func (s Signal[T]) ReceiveWithin(ctx *Context, timeout time.Duration) (data T, isReceived bool, err error) {
	data, err = s.next(ctx, millis(ctx.Now().Add(timeout)), &isReceived).Get(ctx)
	return data, isReceived, err
}

// Next is [Signal.Receive] as a future, as for a [Race]. It takes a signal only once something waits for it.
func (s Signal[T]) Next(ctx *Context) *Future[T] {
	return s.next(ctx, nil, new(bool))
}

func (s Signal[T]) next(ctx *Context, at *uint64, isReceived *bool) *Future[T] {
	in, future := ctx.instance, &Future[T]{}
	place := in.enterToStart()
	take := func() bool {
		future.value, *isReceived = s.take(ctx)
		return *isReceived
	}
	future.onBegin = func() {
		if take() {
			future.settle(nil)
			return
		}
		// The wait is stored even without a timeout, so that operators see it.
		in.setTimer(&future.promise, wire.TurnCommand{Type: commandWait, Name: s.name, At: at}, place)
		in.waitFor(&future.promise, take)
	}
	return future
}

func (s Signal[T]) take(ctx *Context) (zero T, _ bool) {
	in := ctx.instance
	for {
		position := slices.IndexFunc(in.signals, func(event wire.TurnEvent) bool { return strings.EqualFold(event.Name, s.name) })
		if position < 0 {
			return zero, false
		}
		data, err := load[T](in.signals[position].Value, "its data")
		in.signals = slices.Delete(in.signals, position, position+1)
		if err == nil {
			return data, true
		}
		// Otherwise one mistake of a sender would stop the instance until a deploy.
		ctx.Log().Error("outrigger: a workflow skips a signal", "signal", s.name, "error", err)
	}
}

// SendTo sends the signal from a workflow to another instance, exactly once. It is dropped if there is none.
func (s Signal[T]) SendTo(ctx *Context, id string, data T) {
	s.SendToApp(ctx, "", id, data)
}

// SendToApp is [Signal.SendTo] for an instance of another app.
func (s Signal[T]) SendToApp(ctx *Context, app, id string, data T) {
	in := ctx.instance
	place := in.enterToStart()
	input := in.mustDump(data, "the data of the signal "+s.name)
	in.journal.add(&command{message: wire.TurnCommand{Type: commandSend, Name: s.name, ID: id, App: app, Input: input}, place: place})
}

// Query is a question to a workflow that changes nothing.
type Query[In, Out any] struct{ name string }

// NewQuery declares a query with the types of its input, which may be [None], and of its answer.
func NewQuery[In, Out any](name string) Query[In, Out] { return Query[In, Out]{checkedName(name)} }

// Handle sets the handler of the query, which only reads.
func (q Query[In, Out]) Handle(ctx *Context, answer func(In) (Out, error)) {
	ctx.instance.enterToChange()
	ctx.instance.queries[q.name] = handlerOf("the query "+q.name, answer)
}

// Update is a change to a workflow that is refused or answered.
type Update[In, Out any] struct{ name string }

// NewUpdate declares an update with the types of its input and of its answer.
func NewUpdate[In, Out any](name string) Update[In, Out] { return Update[In, Out]{checkedName(name)} }

// Handle sets the handler of the update. Updates are handled one after the other. The handler may run
// steps, and refuses by returning outrigger.Reject before it changes anything.
func (u Update[In, Out]) Handle(ctx *Context, apply func(In) (Out, error)) {
	ctx.instance.enterToChange()
	ctx.instance.updates[u.name] = handlerOf("the update "+u.name, apply)
}

func handlerOf[In, Out any](title string, run func(In) (Out, error)) handler {
	return func(text string) (func() (any, error), error) {
		input, err := load[In](text, "the input of "+title)
		return func() (any, error) { return run(input) }, err
	}
}
