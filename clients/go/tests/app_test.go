package tests

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/outriggertest"
)

func TestRequestsThatDoNotReachTheHandler(t *testing.T) {
	state := start(t).Client.State()
	t.Setenv("APP_API_TOKEN", "secret")
	app := outrigger.NewApp(state)
	outrigger.HandleOnce(app, "POST /pay", func(context.Context, *outrigger.Tx, int) (int, error) { return 0, nil })
	for _, test := range []struct {
		token, inbox, saga, body string
		want                     int
	}{
		{"secret", "a", "", "1", 200},
		{"wrong", "b", "", "1", 401},
		{"secret", "", "", "1", 400},
		{"secret", "", "shop/7", "1", 500},
		{"secret", "c", "", "1 2", 400},
	} {
		request, response := httptest.NewRequest("POST", "/pay", strings.NewReader(test.body)), httptest.NewRecorder()
		request.Header = http.Header{"Dapr-Api-Token": {test.token}, "Outrigger-Inbox-Id": {test.inbox}, "Outrigger-Saga-Id": {test.saga}}
		if app.ServeHTTP(response, request); response.Code != test.want {
			t.Errorf("got %d for %+v", response.Code, test)
		}
	}
}

func TestRejectedEventBecomesADeadLetter(t *testing.T) {
	const topic = "new orders/ü"
	rt := serve(t, func(app *outrigger.App, _ *outrigger.Client) {
		outrigger.Subscribe(app, topic, func(_ context.Context, tx *outrigger.Tx, event outrigger.Event[int]) error {
			tx.Put(strconv.Itoa(event.Data), event.Attributes["topic"])
			if event.Data < 0 {
				return outrigger.Reject("negative")
			}
			return nil
		}, outrigger.WithDeadLetterTopic("dead"))
	})
	is(t, rt.Client.Publish(ctx, topic, 1), nil)
	is(t, rt.Client.Publish(ctx, topic, -1), nil)
	equal(t, outriggertest.Stored[string](rt, "1"), topic)
	equal(t, outriggertest.Stored[string](rt, "-1"), "")
	equal(t, len(outriggertest.Events[int](rt, "dead")), 1)
}

func TestEachHandlerAppliesAnEventOnce(t *testing.T) {
	rt := serve(t, func(app *outrigger.App, _ *outrigger.Client) {
		record := func(name string) func(context.Context, *outrigger.Tx, outrigger.Event[int]) error {
			return func(_ context.Context, tx *outrigger.Tx, event outrigger.Event[int]) error {
				tx.Put(name, event.Attributes["topic"])
				return nil
			}
		}
		outrigger.Subscribe(app, "orders.eu", record("invoice"))
		outrigger.Subscribe(app, "orders.eu", record("mail"), outrigger.WithConsumerID("mail"))
		outrigger.Subscribe(app, "orders.*", record("audit"))
	})
	is(t, rt.Client.Publish(ctx, "orders.eu", 1), nil)
	for _, name := range []string{"invoice", "mail", "audit"} {
		equal(t, outriggertest.Stored[string](rt, name), "orders.eu")
	}
	is(t, rt.Client.Publish(ctx, "orders.new", 2), nil)
	equal(t, outriggertest.Stored[string](rt, "audit"), "orders.new")
}

func TestStepPassesTheSemanticLockOfItsSaga(t *testing.T) {
	rt := serve(t, func(app *outrigger.App, client *outrigger.Client) {
		state := client.State().OnPending(outrigger.PendingFail)
		outrigger.Handle(app, "POST /reserve", func(step context.Context, count int) (int, error) {
			mentions(t, state.Put(ctx, "stock", 0), "ERR_STATE_PENDING")
			return outrigger.Once(step, state, "id", func(_ context.Context, tx *outrigger.Tx) (int, error) {
				tx.Put("stock", count)
				return count, nil
			})
		})
	})
	equal(t, must(outrigger.RunSaga[int](ctx, rt.Client.Saga("order 7/ü"), "reserve", 3)), 3)
}

func TestOvertakenStreamUpdateCanWaitForItsProjection(t *testing.T) {
	rt := serve(t, func(app *outrigger.App, _ *outrigger.Client) {
		outrigger.Project(app, "ledger", func(_ context.Context, tx *outrigger.Tx, event outrigger.StreamEvent[int]) error {
			tx.Put(event.Stream, event.Data)
			return nil
		})
	})
	stream := outrigger.NewStream[int](rt.Client, "ledger", "ada")
	book := func(cents int, meanwhile func()) outrigger.Appended {
		fold := func(sum int, event outrigger.StreamEvent[int]) int { return sum + event.Data }
		return must(outrigger.UpdateStreamOnce(ctx, stream, "id", func() int { return 0 }, fold, func(int) ([]outrigger.NewEvent[int], error) {
			meanwhile()
			return []outrigger.NewEvent[int]{{Type: "opened"}, {Type: "booked", Data: cents}}, nil
		}))
	}
	var first outrigger.Appended
	second := book(2, func() { first = book(1, func() {}) })
	equal(t, second, first)
	is(t, stream.WaitForProjection(ctx, "shop", second, 10*time.Second), nil)
	equal(t, must(outrigger.Get[int](ctx, rt.Client.State(), "ada")), 1)
}
