package main

// This file has the actor that the scenarios expect of every client library, and a route that calls it.

import (
	"context"
	"errors"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

// Order adds Cents, and sets or cancels the reminder or timer Name, which adds Later.
// After all that, it waits while the key hold/ID is set if it Holds, and refuses with Status.
type Order struct {
	Cents, Later int64
	Name         string
	After, Every time.Duration // in seconds
	Timer, Holds bool
	Status       int
}

type Balance struct {
	Cents int64 `json:"cents"`
}

type Wallet struct{ outrigger.Actor[Balance] }

func (w *Wallet) Apply(ctx context.Context, order Order) (int64, error) {
	when := outrigger.Schedule{After: order.After * time.Second, Every: order.Every * time.Second}
	switch {
	case order.Later != 0 && order.Timer:
		outrigger.StartTimer(w, order.Name, when, (*Wallet).Add, order.Later)
	case order.Later != 0:
		outrigger.Remind(w, order.Name, when, (*Wallet).Add, order.Later)
	case order.Name != "":
		outrigger.CancelScheduled(w, order.Name)
	}
	cents, err := w.Add(ctx, order.Cents)
	for isHeld := order.Holds; isHeld && err == nil; {
		time.Sleep(pollInterval)
		isHeld, err = outrigger.Get[bool](ctx, state, "hold/"+w.ID)
	}
	if err == nil && order.Status != 0 {
		err = outrigger.RejectWithStatus(order.Status, "refused")
	}
	return cents, err
}

func (w *Wallet) Add(ctx context.Context, cents int64) (int64, error) {
	w.State.Cents += cents
	if err := w.Client.State().Counter("runs/"+w.ID).Add(ctx, 1); err != nil {
		return 0, err
	}
	isBroken, err := outrigger.Get[bool](ctx, state, "broken/"+w.ID)
	if isBroken {
		panic("the wallet is broken")
	}
	return w.State.Cents, err
}

func (w *Wallet) Balance(context.Context, struct{}) (int64, error) {
	return w.State.Cents, nil
}

func applyOrder(ctx context.Context, in input) (object, error) {
	var options []outrigger.CallOption
	if in.Key != "" {
		options = append(options, outrigger.WithIdempotencyKey(in.Key))
	}
	cents, err := outrigger.CallActor(ctx, client, in.ID, (*Wallet).Apply, in.Order, options...)
	if refusal, ok := errors.AsType[*outrigger.Error](err); ok && errors.Is(err, outrigger.ErrRejected) {
		return object{"rejected": refusal.Message, "status": refusal.Status}, nil
	}
	return object{"cents": cents}, err
}
