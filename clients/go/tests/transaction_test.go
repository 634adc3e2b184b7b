package tests

import (
	"context"
	"fmt"
	"math"
	"testing"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/outriggertest"
)

func TestTransactionSeesItsWritesAndGuardsItsDeletes(t *testing.T) {
	state := start(t).Client.State()
	attempts := 0
	moved := must(outrigger.Transact(ctx, state, func(ctx context.Context, tx *outrigger.Tx) (int, error) {
		tx.Put("to", must(outrigger.Get[int](ctx, tx, "from")))
		tx.Delete("from")
		equal(t, must(outrigger.Lookup[int](ctx, tx, "from")).Found, false)
		if attempts++; attempts < 3 { // A rival first creates the key, and then changes it.
			is(t, state.Put(ctx, "from", attempts), nil)
		}
		return outrigger.Get[int](ctx, tx, "to")
	}))
	equal(t, moved, 2)
	equal(t, must(outrigger.Lookup[int](ctx, state, "from")).Found, false)
}

func TestIgnoredFailureCommitsNothing(t *testing.T) {
	state := start(t).Client.State()
	_, err := outrigger.Once(ctx, state, "id", func(ctx context.Context, tx *outrigger.Tx) (int, error) {
		_, _ = outrigger.Get[int](ctx, tx, "")
		return 0, outrigger.Reject("no funds")
	})
	mentions(t, err, "not empty")
	_, err = outrigger.Once(ctx, state, "id", func(_ context.Context, tx *outrigger.Tx) (int, error) {
		tx.Put("k", math.NaN())
		return 0, nil
	})
	mentions(t, err, "cannot encode")
}

func TestOvertakenAttemptGetsTheFirstOutcome(t *testing.T) {
	rt := start(t)
	state := rt.Client.State()
	_, err := outrigger.Once(ctx, state, "id", func(ctx context.Context, tx *outrigger.Tx) (int, error) {
		_, err := outrigger.Once(ctx, state, "id", func(context.Context, *outrigger.Tx) (int, error) {
			return 0, fmt.Errorf("no funds: %w", outrigger.ErrRejected)
		})
		is(t, err, outrigger.ErrRejected)
		tx.Put("k", 1)
		return 1, nil
	})
	is(t, err, outrigger.ErrRejected)
	equal(t, outriggertest.Stored[int](rt, "k"), 0)
}

func TestDuplicateWithoutReceiptIsNoSuccess(t *testing.T) {
	state := start(t).Client.State()
	run := func(context.Context, *outrigger.Tx) (int, error) { return 1, nil }
	must(outrigger.Once(ctx, state, "id", run))
	is(t, state.Delete(ctx, "outrigger-receipt:id"), nil)
	_, err := outrigger.Once(ctx, state, "id", run)
	mentions(t, err, "unknown")
}

func TestWritesCanSkipTheOutbox(t *testing.T) {
	rt := start(t, "--resources-path=testdata/resources.yaml")
	client := outrigger.NewClient(outrigger.Config{Endpoint: rt.URL, StateStore: "announced", SkipOutbox: true})
	must(outrigger.Once(ctx, client.State(), "id", func(_ context.Context, tx *outrigger.Tx) (any, error) {
		tx.Put("k", 1)
		tx.Publish("outbox", 2)
		return nil, nil
	}))
	equal(t, len(outriggertest.Events[int](rt, "outbox")), 1)
}
