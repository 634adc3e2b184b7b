// A workflow that charges a customer once a month.

package main

import (
	"time"

	"outrigger.dev/outrigger.git/clients/go/workflow"
)

const month = 30 * 24 * time.Hour

// Plan is the input of a subscription.
type Plan struct {
	Payment
	Months int `json:"months"`
}

// The step commits its writes and its event once, however often it is tried.
var chargeStep = workflow.NewTxStep("charge", charge)

// subscription outlives restarts and deploys. It returns what it has charged in all.
var subscription = workflow.New("subscription", func(ctx *workflow.Context, plan Plan) (int64, error) {
	var total int64
	for range plan.Months {
		if _, err := chargeStep.Run(ctx, plan.Payment); err != nil {
			return 0, err
		}
		total += plan.Cents
		if err := ctx.Sleep(month); err != nil {
			return 0, err
		}
	}
	return total, nil
})
