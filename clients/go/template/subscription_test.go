package main

import (
	"testing"

	"outrigger.dev/outrigger.git/clients/go/outriggertest"
)

func TestSubscriptionChargesEachMonth(t *testing.T) {
	rt := startWith(t, 5000)
	plan := Plan{Payment: Payment{Customer: "ada", Cents: 1000}, Months: 3}
	handle, err := subscription.Start(t.Context(), rt.Client, plan)
	if err != nil {
		t.Fatal(err)
	}

	rt.Advance(45 * outriggertest.Day)
	if account := outriggertest.Stored[Account](rt, "account/ada"); account.Cents != 3000 {
		t.Errorf("balance after 45 days = %d; want 3000", account.Cents)
	}

	rt.Finish()
	if total, err := handle.Result(t.Context()); err != nil || total != 3000 {
		t.Errorf("total = %d, %v; want 3000", total, err)
	}
}
