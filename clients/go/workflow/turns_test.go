// What a replay must find in the history, and what must leave no trace in an instance.

package workflow

import (
	"errors"
	"slices"
	"testing"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

func TestABackoffIsSentAlthoughItsStepHasLostARace(t *testing.T) {
	d := newDriver(t, false, func(ctx *Context) (any, error) {
		if _, err := Race(ctx, echo.Start(ctx, "slow"), item.Next(ctx)); err != nil {
			return nil, err
		}
		return echo.Run(ctx, "next")
	})
	d.turn(startEvent)
	equal(t, typesOf(d.turn(failed(1, "key-1", "Down"), itemEvent)), []string{commandBackoff, commandStep})
	equal(t, typesOf(d.turn(done(3))), nil)
	equal(t, d.turn(done(4)).Outcome, outcomeReturned)
}

func TestABackoffIsSentWhileAnInstanceStopsOrEnds(t *testing.T) {
	for _, event := range []wire.TurnEvent{cancelEvent, done(2)} {
		d := newDriver(t, false, func(ctx *Context) (any, error) {
			echo.Start(ctx, "failing")
			return echo.Run(ctx, "running")
		})
		d.turn(startEvent)
		equal(t, typesOf(d.turn(failed(1, "key-1", "Down"), event)), []string{commandBackoff})
	}
}

func TestAnUnhandledUpdateWakesNothing(t *testing.T) {
	d := newDriver(t, true, func(ctx *Context) (any, error) {
		begun := ctx.Now()
		return nil, ctx.Until(func() bool { return ctx.Now().After(begun) })
	})
	d.turn(startEvent)
	result := d.turn(update("unknown", "u"))
	equal(t, result.Outcome, outcomeWaiting)
	equal(t, result.Commands[0].Error.Type, typeUnhandled)
}

func TestAReplayDoesNotRefuseAnUpdateAgain(t *testing.T) {
	d := newDriver(t, false, func(ctx *Context) (any, error) { return nil, ctx.Until(never) })
	d.turn(startEvent)
	d.history[0].Events = append(d.history[0].Events, update("unknown", "u"))
	equal(t, typesOf(d.turn(itemEvent)), nil)
}

type unreadable struct{}

func (*unreadable) UnmarshalJSON([]byte) error { panic("oops") }

func TestAnInstanceThatCannotReadAnUpdatePausesAndCanBeCancelled(t *testing.T) {
	d := newDriver(t, true, func(ctx *Context) (any, error) {
		NewUpdate[unreadable, int]("read").Handle(ctx, func(unreadable) (int, error) { return 0, nil })
		return nil, ctx.Until(never)
	})
	d.turn(startEvent)
	equal(t, d.turn(update("read", "u")).Error.Type, typePanic)
	equal(t, d.turn(cancelEvent).Outcome, outcomeCancelled)
}

func TestCommandsInAnotherOrderAreToldApartByTheirIDsAndTimes(t *testing.T) {
	child := func(id, input string) func(*Context) AnyFuture {
		return func(ctx *Context) AnyFuture { return other.StartChild(ctx, id, input) }
	}
	timer := func(duration time.Duration) func(*Context) AnyFuture {
		return func(ctx *Context) AnyFuture { return ctx.After(duration) }
	}
	for name, starts := range map[string][2]func(*Context) AnyFuture{
		"timers":          {timer(time.Second), timer(time.Hour)},
		"children":        {child("a", ""), child("b", "")},
		"one without id":  {child("a", ""), child("", "")},
		"inputs of rerun": {child("a", "new"), child("b", "new")},
	} {
		t.Run(name, func(t *testing.T) {
			order := []int{0, 1}
			d := newDriver(t, false, func(ctx *Context) (any, error) {
				futures := make([]AnyFuture, len(order))
				for _, position := range order {
					futures[position] = starts[position](ctx)
				}
				return Race(ctx, futures...)
			})
			d.turn(startEvent)
			for position := range d.history[0].Commands {
				if stored := &d.history[0].Commands[position]; stored.Input == `"new"` {
					stored.Input, stored.AnyInput = `"old"`, true
				}
			}
			slices.Reverse(order)
			equal(t, d.turn(done(1)).Value, "0")
		})
	}
}

func TestAQueryChangesNothing(t *testing.T) {
	for _, name := range []string{"random", "uuid", "compensation", "patch", "status"} {
		run := func(ctx *Context) (any, error) {
			kept := ctx.Random()
			change := map[string]func(){
				"random":       func() { kept.Int() },
				"uuid":         func() { ctx.UUID() },
				"compensation": func() { echo.Compensate(ctx, "undo") },
				"patch":        func() { ctx.Patched("new") },
				"status":       func() { ctx.SetStatus("asked") },
			}[name]
			peek.Handle(ctx, func(None) (int, error) {
				change()
				return 0, nil
			})
			_, err := item.Receive(ctx)
			return kept.Int(), err
		}
		asked, unasked := newDriver(t, true, run), newDriver(t, true, run)
		equal(t, asked.turn(startEvent), unasked.turn(startEvent))
		equal(t, asked.query("peek").Outcome, outcomeRaised)
		equal(t, asked.turn(itemEvent), unasked.turn(itemEvent))
	}
}

func TestAQueryDoesNotHandleACancellation(t *testing.T) {
	d := newDriver(t, true, func(ctx *Context) (any, error) {
		err := ctx.Until(never)
		NewQuery[None, bool]("cancelled").Handle(ctx, func(None) (bool, error) { return errors.Is(err, ErrCancelled), nil })
		ctx.Cleanup(func() { echo.Run(ctx, "farewell") })
		return nil, nil
	})
	d.turn(startEvent, cancelEvent)
	equal(t, d.query("cancelled").Value, "true")
	equal(t, d.turn(done(1)).Outcome, outcomeCancelled)
}

func TestAnInstanceThatAQueryHasAdvancedLeavesTheCache(t *testing.T) {
	d := newDriver(t, true, func(ctx *Context) (any, error) { return nil, ctx.Until(never) })
	d.turn(startEvent)
	query := d.item()
	query.Query = &wire.WorkflowQuery{Name: "peek"}
	query.History = []wire.WorkflowTurn{{Events: []wire.TurnEvent{itemEvent}}}
	d.run(query, defaultMaxBytes)
	// It would otherwise get the signal twice.
	equal(t, d.run(query, defaultMaxBytes).Outcome, outcomeUncached)
}
