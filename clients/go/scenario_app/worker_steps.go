// The steps of the workflows in worker.go. Each writes a line to the file NOTES, so that a test can
// count executions.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/workflow"
)

const (
	tick          = 20 * time.Millisecond
	oversizeBytes = 5_000_000
)

type none = workflow.None

func lineOf(ctx context.Context, text string) string {
	return workflow.AttemptFrom(ctx).WorkflowID + " " + text + "\n"
}

func note(ctx context.Context, text string) {
	notes := must(os.OpenFile(os.Getenv("NOTES"), os.O_APPEND|os.O_WRONLY, 0))
	defer notes.Close()
	must(notes.WriteString(lineOf(ctx, text)))
}

// isNoted finds the lines with which a test steers a step.
func isNoted(ctx context.Context, text string) bool {
	return strings.Contains(string(must(os.ReadFile(os.Getenv("NOTES")))), lineOf(ctx, text))
}

func untilNoted(ctx context.Context, text string) {
	for !isNoted(ctx, text) {
		time.Sleep(tick)
	}
}

// must and check fail the attempt of a step.
func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

var echo = workflow.NewStep("echo", func(_ context.Context, value any) (any, error) { return value, nil })

var echoNumber = workflow.RemoteStep[int, int]("", "echo")

var mark = workflow.NewStep("mark", func(ctx context.Context, what string) (string, error) {
	note(ctx, what)
	if isNoted(ctx, "refuse "+what) {
		return "", outrigger.Reject("no " + what)
	}
	if isNoted(ctx, "hold "+what) {
		untilNoted(ctx, "release "+what)
	}
	return what, nil
})

var flaky = workflow.NewStep("flaky", func(ctx context.Context, _ none) (string, error) {
	note(ctx, "flaky "+workflow.AttemptFrom(ctx).Key)
	if !isNoted(ctx, "repaired") {
		return "", errors.New("the mail server is down")
	}
	return "sent", nil
}, workflow.WithRetry(workflow.Retry{Attempts: 3, FirstPause: time.Minute}))

type creditOrder struct {
	Account string `json:"account"`
	Cents   int    `json:"cents"`
}

var credit = workflow.NewTxStep("credit", func(ctx context.Context, tx *outrigger.Tx, order creditOrder) (int, error) {
	balance, err := outrigger.Get[int](ctx, tx, order.Account)
	if err != nil {
		return 0, err
	}
	tx.Put(order.Account, balance+order.Cents)
	tx.Publish("credited", order)
	return balance + order.Cents, nil
}, workflow.WithRetry(workflow.Retry{Attempts: 100, FirstPause: 100 * time.Millisecond, LongestPause: time.Second}))

var lateCredit = workflow.NewTxStep("late_credit", func(ctx context.Context, tx *outrigger.Tx, account string) (none, error) {
	tx.Put(account, 1)
	untilNoted(ctx, "release late")
	note(ctx, "committing")
	return none{}, nil
}, workflow.WithTimeout(300*time.Millisecond), workflow.WithRetry(workflow.Retry{Attempts: 1}))

// copyStep counts to 3, and then hangs unless it has gone on from an earlier attempt.
var copyStep = workflow.NewStep("copy", func(ctx context.Context, _ none) (int, error) {
	attempt := workflow.AttemptFrom(ctx)
	resumedAt, isResumed, err := workflow.Progress[int](attempt)
	note(ctx, fmt.Sprint("copy from ", resumedAt))
	if isResumed || err != nil {
		return resumedAt, err
	}
	for !isNoted(ctx, "hang") {
		if err := attempt.Heartbeat(3); err != nil {
			<-ctx.Done()
			note(ctx, "copy cancelled")
			return 0, ctx.Err()
		}
		time.Sleep(tick)
	}
	untilNoted(ctx, "copy from 3")
	return -1, nil
}, workflow.WithHeartbeatTimeout(time.Second), workflow.WithRetry(workflow.Retry{Attempts: 2, FirstPause: time.Nanosecond}))

var huge = workflow.NewStep("huge", func(ctx context.Context, _ none) (string, error) {
	note(ctx, "huge")
	return strings.Repeat("x", oversizeBytes), nil
})

// tour uses each method of the client, and returns what they have returned.
var tour = workflow.NewStep("tour", func(ctx context.Context, _ none) ([]any, error) {
	id, once := workflow.AttemptFrom(ctx).WorkflowID+"-cart", workflow.WithRequestID("once")
	handle := must(cart.Start(ctx, client, cartState{}, workflow.WithID(id)))
	again := must(cart.Start(ctx, client, cartState{Items: []string{"ignored"}}, workflow.WithID(id)))
	for range 2 {
		check(item.Send(ctx, handle, "tea", once))
	}
	must(workflow.SignalWithStart(ctx, client, cart, id, cartState{}, item, "milk"))
	seen := []any{handle.IsNew, again.IsNew, must(items.Ask(ctx, handle, none{}))}
	for range 2 {
		seen = append(seen, must(topUp.Send(ctx, handle, 5, once)))
	}
	var refusal *outrigger.Error
	if _, err := topUp.Send(ctx, handle, -1); errors.Is(err, outrigger.ErrRejected) && errors.As(err, &refusal) {
		seen = append(seen, refusal.Message)
	}
	status := must(handle.Status(ctx))
	check(item.Send(ctx, handle, "close"))
	seen = append(seen, status.State, status.Custom, must(cart.Handle(client, id).Result(ctx)).Balance)
	if errors.Is(item.Send(ctx, handle, "late"), outrigger.ErrWorkflowEnded) {
		seen = append(seen, "ended")
	}

	cancelled, terminated := must(racing.Start(ctx, client, none{})), must(racing.Start(ctx, client, none{}))
	check(cancelled.Cancel(ctx))
	check(terminated.Terminate(ctx))
	for _, ended := range []workflow.Handle[[]any]{cancelled, terminated} {
		if _, err := ended.Result(ctx); errors.Is(err, workflow.ErrFailed) {
			seen = append(seen, "WorkflowFailed")
		}
	}
	return seen, nil
}, workflow.WithRetry(workflow.Retry{Attempts: 1}))
