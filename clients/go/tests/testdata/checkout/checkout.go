// Package checkout calls another module. Its comments are those of the package shop. The test writes its go.mod.
package checkout

import (
	"context"

	"example.com/payments"
	"outrigger.dev/outrigger.git/clients/go/workflow"
)

var _ = workflow.NewStep("charge", func(ctx context.Context, amount int) (bool, error) {
	return true, payments.Charge(ctx, amount)
})

func pay(_ *workflow.Context, client payments.Client) {
	payments.Charge(context.TODO(), 1) // want: payments.Charge takes a context.Context, so it probably does I/O
	client.Refund(context.TODO(), 1)   // want: payments.Client.Refund takes a context.Context

	payments.WithAccount(context.TODO(), "ada")
	payments.AccountOf(context.TODO())
	payments.Validate(1)
	own(context.TODO())
}

func own(context.Context) error { return nil }
