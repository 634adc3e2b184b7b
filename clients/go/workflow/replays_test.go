// Random workflows give the same turns whether they are cached or replayed.

package workflow

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const (
	seeds     = 200
	maxTurns  = 12
	planDepth = 3
)

var (
	leaves   = []string{"step", "step", "child", "sleep", "signal", "timed signal", "until", "send", "compensate"}
	branches = []string{"sequence", "join", "race", "detach", "cleanup", "catch"}
)

type plan struct {
	kind  string
	parts []plan
}

func pick[T any](dice *rand.Rand, choices ...T) T { return choices[dice.IntN(len(choices))] }

func randomPlan(dice *rand.Rand, depth int) plan {
	if depth == 0 || dice.Float64() < 0.15 {
		return plan{kind: pick(dice, leaves...)}
	}
	p := plan{kind: pick(dice, branches...)}
	for range pick(dice, 2, 3) {
		p.parts = append(p.parts, randomPlan(dice, depth-1))
	}
	return p
}

// interpreter runs a plan. All that it does goes into a trace, and the trace into its commands.
type interpreter struct {
	ctx   *Context
	trace string
}

func (i *interpreter) run(p plan) error {
	number := i.ctx.Random().IntN(1000)
	value, err := i.perform(p)
	i.trace += fmt.Sprint(number, value, err == nil, errors.Is(err, ErrCancelled), ";")
	return err
}

func (i *interpreter) perform(p plan) (value any, err error) {
	ctx := i.ctx
	switch p.kind {
	case "step":
		return echo.Run(ctx, i.trace)
	case "child":
		return other.RunChild(ctx, "", i.trace)
	case "sleep":
		err = ctx.Sleep(pick(ctx.Random(), time.Second, time.Minute))
	case "signal":
		return item.Receive(ctx)
	case "timed signal":
		value, _, err = item.ReceiveWithin(ctx, time.Second)
	case "until":
		length := len(i.trace)
		return ctx.UntilWithin(time.Second, func() bool { return len(i.trace) > length })
	case "send":
		item.SendTo(ctx, "neighbour", len(i.trace))
	case "compensate":
		echo.Compensate(ctx, i.trace)
	case "sequence":
		err = i.sequence(p.parts)
	case "join":
		err = JoinAny(ctx, i.start(p.parts)...)
	case "race":
		return Race(ctx, i.start(p.parts)...)
	case "detach":
		i.start(p.parts[1:])
		err = i.run(p.parts[0])
	case "cleanup":
		defer ctx.Cleanup(func() { err = cmp.Or(i.sequence(p.parts[1:]), err) })
		err = i.run(p.parts[0])
	case "catch":
		if err = i.run(p.parts[0]); err != nil && !errors.Is(err, ErrCancelled) {
			err = i.sequence(p.parts[1:])
		}
	}
	return value, err
}

func (i *interpreter) sequence(parts []plan) error {
	for _, part := range parts {
		if err := i.run(part); err != nil {
			return err
		}
	}
	return nil
}

func (i *interpreter) start(parts []plan) (futures []AnyFuture) {
	for _, part := range parts {
		futures = append(futures, Go(i.ctx, func() (None, error) { return None{}, i.run(part) }))
	}
	return futures
}

func (p plan) workflow(ctx *Context) (any, error) {
	i := &interpreter{ctx: ctx}
	add.Handle(ctx, func(int) (int, error) { return echo.Run(ctx, i.trace) })
	peek.Handle(ctx, func(None) (int, error) { return len(i.trace), nil })
	err := i.run(p)
	return i.trace, err
}

func randomEvent(dice *rand.Rand, open map[int32]wire.TurnCommand) wire.TurnEvent {
	switch chance := dice.Float64(); {
	case chance < 0.06:
		return cancelEvent
	case chance < 0.16:
		return update(pick(dice, "add", "unknown"), fmt.Sprint(dice.Int()))
	case chance < 0.3 || len(open) == 0:
		return itemEvent
	}
	asked := open[pick(dice, slices.Sorted(maps.Keys(open))...)]
	delete(open, asked.Number)
	if asked.At == nil && dice.Float64() < 0.3 {
		return failed(asked.Number, cmp.Or(asked.ID, fmt.Sprint("key-", asked.Number)), pick(dice, "Down", "Down", typeRejected))
	}
	return done(asked.Number)
}

func compareTurns(t *testing.T, dice *rand.Rand, outcomes map[string]bool) {
	p := randomPlan(dice, planDepth)
	cached, replayed := newDriver(t, true, p.workflow), newDriver(t, false, p.workflow)
	events, open := []wire.TurnEvent{startEvent}, map[int32]wire.TurnCommand{}
	for range maxTurns {
		result := cached.turn(events...)
		equal(t, replayed.turn(events...), result)
		outcomes[result.Outcome] = true
		if result.Outcome == outcomeRaised {
			if kind := result.Error.Type; kind != typeStepFailed && kind != typeCompensationFailed {
				t.Fatalf("it pauses with %+v", result.Error)
			}
			events = []wire.TurnEvent{cancelEvent}
			continue
		}
		equal(t, replayed.query("peek"), cached.query("peek"))
		if result.Outcome != outcomeWaiting {
			return
		}
		for _, one := range result.Commands {
			if one.Type == commandStep || one.Type == commandChild || one.At != nil {
				open[one.Number] = one
			}
		}
		events = nil
		for range pick(dice, 1, 2, 3) {
			events = append(events, randomEvent(dice, open))
		}
	}
}

func TestRandomWorkflowsGiveTheSameTurnsCachedAndReplayed(t *testing.T) {
	outcomes := map[string]bool{}
	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { compareTurns(t, rand.New(rand.NewPCG(seed, 0)), outcomes) })
	}
	equal(t, slices.Sorted(maps.Keys(outcomes)), []string{outcomeCancelled, outcomeRaised, outcomeRejected, outcomeReturned, outcomeWaiting})

	// A coroutine that has handed its control back may take a moment to end.
	stacks := make([]byte, firstStackBytes)
	for deadline := time.Now().Add(defaultBlockTimeout); strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "(*scheduler)"); runtime.Gosched() {
		if time.Now().After(deadline) {
			t.Fatal("a coroutine has outlived its instance")
		}
	}
}
