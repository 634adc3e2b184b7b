// The scenario and the check for `outrigger simulate`.
package main

import (
	"context"
	"log"
	"os"
	"strings"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/outriggertest"
)

const (
	deposited = 5000
	charged   = 1990
	attempts  = 5
)

func main() {
	log.SetFlags(0)
	switch strings.Join(os.Args[1:], " ") {
	case "scenario":
		scenario(outriggertest.Attach())
	case "check":
		check(outriggertest.Attach())
	default:
		log.Fatal("usage: simulation scenario|check")
	}
}

func scenario(rt *outriggertest.Runtime) {
	pay(rt, "/deposit", "deposit-1", deposited)
	pay(rt, "/charge", "order-1", charged)
}

// check runs when all work has ended. Whatever went wrong, each payment must have counted once.
func check(rt *outriggertest.Runtime) {
	balance := outriggertest.Stored[struct{ Cents int64 }](rt, "account/ada").Cents
	revenue := outriggertest.Stored[int64](rt, "revenue")
	if balance != deposited-charged || revenue != charged {
		log.Fatalf("balance %d and revenue %d; want %d and %d", balance, revenue, deposited-charged, charged)
	}
}

// pay retries with the same key, as a real client would.
func pay(rt *outriggertest.Runtime, path, key string, cents int64) {
	payment := map[string]any{"customer": "ada", "cents": cents}
	for range attempts {
		_, err := outrigger.Call[any](context.Background(), rt.Client, "my-app", path, payment, outrigger.WithIdempotencyKey(key))
		if err == nil {
			return
		}
		log.Print(err)
		rt.Settle()
	}
	log.Fatalf("%s failed %d times", path, attempts)
}
