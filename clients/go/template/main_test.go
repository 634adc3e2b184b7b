package main

import (
	"context"
	"errors"
	"testing"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/outriggertest"
)

// This finds the lines in workflows that a replay would not repeat, such as time.Now or I/O outside a step.
func TestWorkflowsAreDeterministic(t *testing.T) {
	outriggertest.CheckWorkflows(t)
}

func TestChargeReducesTheBalance(t *testing.T) {
	rt := startWith(t, 5000)
	if err := pay(rt, "/charge", "order-1", 1990); err != nil {
		t.Fatal(err)
	}
	account, err := outrigger.Call[Account](t.Context(), rt.Client, "my-app", "/accounts/ada", nil, outrigger.WithMethod("GET"))
	if err != nil || account.Cents != 3010 {
		t.Errorf("balance = %d, %v; want 3010", account.Cents, err)
	}
}

func TestChargeWithoutFundsIsRejected(t *testing.T) {
	rt := startWith(t, 100)
	err := pay(rt, "/charge", "order-1", 1990)
	if failure, ok := errors.AsType[*outrigger.Error](err); !ok || failure.Status != 422 {
		t.Errorf("error = %v; want the status 422", err)
	}
	if events := outriggertest.Events[Payment](rt, "charged"); len(events) != 0 {
		t.Errorf("events = %v; want none", events)
	}
}

func TestRetryAfterALostResponseChargesOnce(t *testing.T) {
	rt := startWith(t, 5000)
	rt.Fault(outriggertest.LoseResponse, outriggertest.Match{Operation: "transaction"})
	if pay(rt, "/charge", "order-1", 1990) == nil {
		t.Fatal("the first attempt should fail")
	}
	if err := pay(rt, "/charge", "order-1", 1990); err != nil {
		t.Fatal(err)
	}
	if account := outriggertest.Stored[Account](rt, "account/ada"); account.Cents != 3010 {
		t.Errorf("balance = %d; want 3010", account.Cents)
	}
}

func TestDuplicateEventCountsOnce(t *testing.T) {
	rt := startWith(t, 5000)
	rt.Fault(outriggertest.Duplicate, outriggertest.Match{Operation: "event"})
	if err := pay(rt, "/charge", "order-1", 1990); err != nil {
		t.Fatal(err)
	}
	if revenue := outriggertest.Stored[int64](rt, "revenue"); revenue != 1990 {
		t.Errorf("revenue = %d; want 1990", revenue)
	}
}

// startWith starts the app, and deposits an amount for ada.
func startWith(t *testing.T, cents int64) *outriggertest.Runtime {
	t.Helper()
	rt := outriggertest.Start(t, outriggertest.Options{})
	if err := pay(rt, "/deposit", "deposit-1", cents); err != nil {
		t.Fatal(err)
	}
	return rt
}

func pay(rt *outriggertest.Runtime, path, key string, cents int64) error {
	payment := Payment{Customer: "ada", Cents: cents}
	_, err := outrigger.Call[Account](context.Background(), rt.Client, "my-app", path, payment, outrigger.WithIdempotencyKey(key))
	return err
}
