package tests

import (
	"context"
	"encoding/json"
	"fmt"
	"math/big"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

func TestIntegersKeepAllDigits(t *testing.T) {
	const digits = "123456789012345678901234567890"
	state := start(t).Client.State()
	number, _ := new(big.Int).SetString(digits, 10)
	is(t, state.Put(ctx, "n", struct{ N big.Int }{*number}), nil)
	must(outrigger.Update(ctx, state, "n", func(value any) (any, error) { return value, nil }))
	equal(t, string(must(outrigger.Get[json.RawMessage](ctx, state, "n"))), `{"N":`+digits+`}`)
}

func TestKeysThatWouldCollideAreRefused(t *testing.T) {
	client := start(t).Client
	mentions(t, client.State().Put(ctx, "a\xff", 1), "UTF-8")
	mentions(t, client.State().Counter("n").AddOnce(ctx, "", 1), "not empty")
	_, err := outrigger.Call[any](ctx, client, "bank", "/", nil, outrigger.WithIdempotencyKey(""))
	mentions(t, err, "not empty")
}

func TestETagsGuardWrites(t *testing.T) {
	state := start(t).Client.State()
	is(t, state.PutIfMatch(ctx, "k", "", 1), nil)
	is(t, state.PutIfMatch(ctx, "k", "", 2), outrigger.ErrConflict)
	etag := must(outrigger.Lookup[int](ctx, state, "k")).ETag
	is(t, state.PutIfMatch(ctx, "k", etag, 3), nil)
	is(t, state.DeleteIfMatch(ctx, "k", etag), outrigger.ErrConflict)
}

func TestSortedQueryCanStopEarly(t *testing.T) {
	state := start(t).Client.State()
	for n, key := range []string{"a1", "a2", "a3", "b"} {
		is(t, state.Put(ctx, key, map[string]int{"n": n}), nil)
	}
	options := outrigger.QueryOptions{Prefix: "a", Sort: []outrigger.Sort{{Field: "n", Descending: true}}, PageSize: 1}
	var keys []string
	for entry, err := range outrigger.Query[any](ctx, state, options) {
		if keys = append(keys, must(entry, err).Key); len(keys) == 2 {
			break
		}
	}
	equal(t, fmt.Sprint(keys), "[a3 a2]")
}

func TestEveryWaitHasALimit(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(hang))
	defer server.Close()
	client := outrigger.NewClient(outrigger.Config{Endpoint: server.URL, Timeout: 20 * time.Millisecond})
	is(t, client.Publish(ctx, "orders", 1), context.DeadlineExceeded)
}

func TestCancelledSagaFails(t *testing.T) {
	rt := start(t, "--resources-path=testdata/resources.yaml")
	saga := rt.Client.Saga("a/1")
	is(t, saga.Start(ctx, "approval", nil), nil)
	is(t, saga.Start(ctx, "reserve", nil), outrigger.ErrConflict)
	is(t, saga.Cancel(ctx), nil)
	_, err := outrigger.WaitForSaga[any](ctx, saga)
	is(t, err, outrigger.ErrSagaFailed)
	mentions(t, err, "cancel")
}

func TestFoldMayChangeItsStateInPlace(t *testing.T) {
	stream := outrigger.NewStream[int](start(t, "--resources-path=testdata/resources.yaml").Client, "ledger", "a")
	must(stream.Append(ctx, 0, outrigger.NewEvent[int]{Type: "booked", Data: 5}))
	initial := func() map[string]int { return map[string]int{} }
	fold := func(sums map[string]int, event outrigger.StreamEvent[int]) map[string]int {
		sums[event.Type] += event.Data
		return sums
	}
	for range 2 {
		sums, _, err := outrigger.LoadStream(ctx, stream, initial, fold)
		equal(t, must(sums, err)["booked"], 5)
	}
}
