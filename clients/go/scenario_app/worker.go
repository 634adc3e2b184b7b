// The workflows of the scenarios in clients/scenarios. The other languages have the same.

package main

import (
	"cmp"
	"errors"
	"math"
	"os"
	"strconv"
	"strings"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/workflow"
)

const (
	day        = 24 * time.Hour
	cartRounds = 3
)

var (
	// version chooses the code of the workflow "changing".
	version = cmp.Or(os.Getenv("VERSION"), "first")

	proceed = workflow.NewSignal[none]("go")
	item    = workflow.NewSignal[string]("item")
	items   = workflow.NewQuery[none, []string]("items")
	topUp   = workflow.NewUpdate[int, int]("deposit")
)

func runWorker() error {
	cacheSize, err := strconv.Atoi(cmp.Or(os.Getenv("CACHE_SIZE"), "0"))
	if err != nil {
		return err
	}
	return workflow.NewWorker(client, workflow.WorkerOptions{CacheSize: cacheSize}).Run()
}

var _ = workflow.New("sequence", func(ctx *workflow.Context, count int) (total int, _ error) {
	for number := range count {
		echoed, err := echoNumber.Run(ctx, number)
		if err != nil {
			return 0, err
		}
		total += echoed
	}
	return total, nil
})

var _ = workflow.New("passing", func(ctx *workflow.Context, value any) (any, error) {
	return echo.Run(ctx, value)
})

// What the context gives must be the same in a replay, since it is the input of a step.
var _ = workflow.New("timed", func(ctx *workflow.Context, _ none) (object, error) {
	began := ctx.Now()
	if _, err := echo.Run(ctx, []any{began, ctx.UUID(), ctx.Random().Float64()}); err != nil {
		return nil, err
	}
	if err := ctx.Sleep(30 * day); err != nil {
		return nil, err
	}
	_, isSignalled, err := proceed.ReceiveWithin(ctx, day)
	return object{"days": int(ctx.Now().Sub(began) / day), "signalled": isSignalled}, err
})

var _ = workflow.New("mailing", func(ctx *workflow.Context, _ none) (string, error) {
	mark.Compensate(ctx, "undo")
	if _, err := mark.Run(ctx, "before"); err != nil {
		return "", err
	}
	return flaky.Run(ctx, none{})
})

var _ = workflow.New("paying", func(ctx *workflow.Context, order creditOrder) (int, error) {
	return credit.Run(ctx, order)
})

var _ = workflow.New("giving_up", func(ctx *workflow.Context, _ none) (string, error) {
	_, err := lateCredit.Run(ctx, ctx.ID())
	if failure, ok := errors.AsType[*workflow.StepError](err); ok {
		return failure.Cause, nil
	}
	return "done", err
})

var trip = workflow.New("trip", func(ctx *workflow.Context, _ none) (_ string, err error) {
	defer ctx.Cleanup(func() {
		_, failure := mark.Run(ctx, "cleanup")
		err = cmp.Or(failure, err)
	})
	for _, part := range []string{"hotel", "flight", "car"} {
		if _, err := mark.Run(ctx, part); err != nil {
			return "", err
		}
		mark.Compensate(ctx, "undo "+part)
	}
	_, err = proceed.Receive(ctx)
	return "travelled", err
})

var _ = workflow.New("family", func(ctx *workflow.Context, _ none) ([]string, error) {
	mark.Compensate(ctx, "undo family")
	a, b := trip.StartChild(ctx, ctx.ID()+"-a", none{}), trip.StartChild(ctx, ctx.ID()+"-b", none{})
	if _, err := proceed.Receive(ctx); err != nil {
		return nil, err
	}
	proceed.SendTo(ctx, ctx.ID()+"-a", none{})
	proceed.SendTo(ctx, ctx.ID()+"-b", none{})
	return workflow.Join(ctx, a, b)
})

var _ = workflow.New("branches", func(ctx *workflow.Context, _ none) (none, error) {
	reserve := func(part string) *workflow.Future[string] {
		return workflow.Go(ctx, func() (string, error) {
			if _, err := mark.Run(ctx, part); err != nil {
				return "", err
			}
			mark.Compensate(ctx, "undo "+part)
			return mark.Run(ctx, "after "+part)
		})
	}
	return none{}, workflow.JoinAny(ctx, reserve("hotel"), reserve("car"))
})

var racing = workflow.New("racing", func(ctx *workflow.Context, _ none) ([]any, error) {
	first, err := workflow.Race(ctx, item.Next(ctx), proceed.Next(ctx), ctx.After(time.Hour))
	if err != nil {
		return nil, err
	}
	if _, err := mark.Run(ctx, "raced"); err != nil {
		return nil, err
	}
	name, isReceived, err := item.ReceiveWithin(ctx, time.Hour)
	if !isReceived {
		return []any{first, nil}, err
	}
	return []any{first, name}, nil
})

type cartState struct {
	Items   []string `json:"items"`
	Balance int      `json:"balance"`
}

// cart takes items until one is "close", and continues as new after every few.
var cart = workflow.New("cart", func(ctx *workflow.Context, state cartState) (cartState, error) {
	items.Handle(ctx, func(none) ([]string, error) { return state.Items, nil })
	topUp.Handle(ctx, func(cents int) (int, error) {
		if cents <= 0 {
			return 0, outrigger.Reject("the amount must be positive")
		}
		balance, err := credit.Run(ctx, creditOrder{ctx.ID(), cents})
		if err == nil {
			state.Balance = balance
		}
		return balance, err
	})
	for range cartRounds {
		name, err := item.Receive(ctx)
		if err != nil || name == "close" {
			return state, err
		}
		state.Items = append(state.Items, name)
		ctx.SetStatus(len(state.Items))
	}
	if err := ctx.UpdatesDone(); err != nil {
		return state, err
	}
	return state, ctx.ContinueAsNew(state)
})

var _ = workflow.New("copying", func(ctx *workflow.Context, _ none) (int, error) {
	return copyStep.Run(ctx, none{})
})

var _ = workflow.New("oversized", func(ctx *workflow.Context, _ none) (causes []string, _ error) {
	for _, value := range []any{strings.Repeat("x", oversizeBytes), math.NaN()} {
		if _, err := echo.Run(ctx, value); errors.Is(err, workflow.ErrInvalidValue) {
			causes = append(causes, "InvalidValue")
		}
	}
	_, err := huge.Run(ctx, none{})
	if failure, ok := errors.AsType[*workflow.StepError](err); ok {
		return append(causes, failure.Cause), nil
	}
	return causes, err
})

var _ = workflow.New("calling", func(ctx *workflow.Context, _ none) (any, error) {
	receipt, err := workflow.Call[any](ctx, workflow.Request{App: "bank", Path: "/charge", Body: object{"cents": 5}})
	if err != nil {
		return nil, err
	}
	return receipt, ctx.Publish("credited", object{"account": ctx.ID()})
})

var _ = workflow.New("changing", func(ctx *workflow.Context, _ none) (string, error) {
	order := object{"cents": 5}
	switch version {
	case "other-input":
		order["cents"] = 6
	case "added-field":
		order["currency"] = "EUR"
	case "early-return":
		return version, nil
	}
	if version == "added-step" || version == "patched" && ctx.Patched("greeting") {
		if _, err := mark.Run(ctx, "greeting"); err != nil {
			return "", err
		}
	}
	if _, err := echo.Run(ctx, order); err != nil {
		return "", err
	}
	_, err := proceed.Receive(ctx)
	if version == "bug" {
		panic("oops")
	}
	return version, err
})

var _ = workflow.New("touring", func(ctx *workflow.Context, _ none) ([]any, error) {
	return tour.Run(ctx, none{})
})
