package main

import (
	"context"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

type money struct {
	Cents int64 `json:"cents"`
}

type payment struct {
	Customer string `json:"customer"`
	Cents    int64  `json:"cents"`
}

func deposit(ctx context.Context, tx *outrigger.Tx, in payment) (money, error) {
	account, err := outrigger.Get[money](ctx, tx, "account/"+in.Customer)
	if err != nil {
		return money{}, err
	}
	account.Cents += in.Cents
	tx.Put("account/"+in.Customer, account)
	return account, nil
}

func charge(ctx context.Context, tx *outrigger.Tx, in payment) (money, error) {
	// Writing before the check shows that a rejection discards the writes.
	tx.Publish("charged", in)
	account, err := deposit(ctx, tx, payment{in.Customer, -in.Cents})
	if account.Cents < 0 {
		return money{}, outrigger.Reject("insufficient funds")
	}
	return account, err
}

func payout(ctx context.Context, tx *outrigger.Tx, in money) (any, error) {
	tx.Put("payout", in.Cents)
	return outrigger.Call[any](ctx, client, "bank", "/transfers", in, outrigger.WithIdempotencyKey(tx.Key("bank")))
}

type carelessInput struct {
	Key    string
	Runs   []int
	Status int
}

func careless(ctx context.Context, tx *outrigger.Tx, in carelessInput) (any, error) {
	in.Runs[0]++
	found, _ := outrigger.Get[any](ctx, tx, in.Key)
	if found == nil && in.Status != 0 {
		return nil, outrigger.RejectWithStatus(in.Status, "absent")
	}
	tx.Put(in.Key, in.Runs)
	return nil, nil
}

func carelessSubscriber(ctx context.Context, tx *outrigger.Tx, event outrigger.Event[carelessInput]) error {
	_, err := careless(ctx, tx, event.Data)
	return err
}

func countRevenue(ctx context.Context, tx *outrigger.Tx, event outrigger.Event[money]) error {
	return add(ctx, tx, "revenue", event.Data.Cents)
}

func projectBalance(ctx context.Context, tx *outrigger.Tx, event outrigger.StreamEvent[money]) error {
	return add(ctx, tx, "balance/"+event.Stream, event.Data.Cents)
}

func add(ctx context.Context, tx *outrigger.Tx, key string, cents int64) error {
	total, err := outrigger.Get[int64](ctx, tx, key)
	if err == nil {
		tx.Put(key, total+cents)
	}
	return err
}
