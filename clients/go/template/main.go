// An app that keeps accounts, and charges each payment once.
package main

import (
	"context"
	"log"
	"math"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/workflow"
)

// Payment is the body of a deposit, a charge and the event "charged".
type Payment struct {
	Customer string `json:"customer"`
	Cents    int64  `json:"cents"`
}

// Account is what a customer has left.
type Account struct {
	Cents int64 `json:"cents"`
}

var client = outrigger.NewClient(outrigger.Config{})

func main() {
	app := outrigger.NewApp(client.State())
	outrigger.HandleOnce(app, "POST /deposit", deposit)
	outrigger.HandleOnce(app, "POST /charge", charge)
	outrigger.Handle(app, "GET /accounts/{customer}", showAccount)
	outrigger.Subscribe(app, "charged", countRevenue)
	app.AddWorker(workflow.NewWorker(client, workflow.WorkerOptions{}))
	if err := app.ListenAndServe(); err != nil {
		log.Fatal(err)
	}
}

func deposit(ctx context.Context, tx *outrigger.Tx, payment Payment) (Account, error) {
	account, err := accountFor(ctx, tx, payment)
	if err != nil {
		return Account{}, err
	}
	if payment.Cents > math.MaxInt64-account.Cents {
		return Account{}, outrigger.Reject("the amount is too large")
	}
	account.Cents += payment.Cents
	tx.Put("account/"+payment.Customer, account)
	return account, nil
}

func charge(ctx context.Context, tx *outrigger.Tx, payment Payment) (Account, error) {
	account, err := accountFor(ctx, tx, payment)
	if err != nil {
		return Account{}, err
	}
	if account.Cents < payment.Cents {
		return Account{}, outrigger.Reject("insufficient funds")
	}
	account.Cents -= payment.Cents
	// The account, the event and the response are one commit.
	tx.Put("account/"+payment.Customer, account)
	tx.Publish("charged", payment)
	return account, nil
}

// accountFor checks a payment, and returns its account. A new account is empty.
func accountFor(ctx context.Context, tx *outrigger.Tx, payment Payment) (Account, error) {
	if payment.Customer == "" || payment.Cents <= 0 {
		return Account{}, outrigger.Reject("a payment needs a customer and a positive amount")
	}
	return outrigger.Get[Account](ctx, tx, "account/"+payment.Customer)
}

func showAccount(ctx context.Context, _ struct{}) (Account, error) {
	customer := outrigger.RequestFrom(ctx).PathValue("customer")
	return outrigger.Get[Account](ctx, client.State(), "account/"+customer)
}

func countRevenue(ctx context.Context, tx *outrigger.Tx, event outrigger.Event[Payment]) error {
	revenue, err := outrigger.Get[int64](ctx, tx, "revenue")
	if err != nil {
		return err
	}
	tx.Put("revenue", revenue+event.Data.Cents)
	return nil
}
