package outrigger

// This file calls actors.

import (
	"context"
	"net/http"
	"regexp"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// Some of Dapr's SDKs report an exception with the status 200 and this header.
const headerActorError = "X-Daprerrorresponseheader"

// The runtime turns each status but 200 into a 500, whose message ends with the actor's response.
var actorResponse = regexp.MustCompile(`(?s)error from actor service: \(\d+\) (.*)`)

// CallActor calls a method of the actor with this id. Give the method as (*Seat).Hold.
// The actor's refusal is [ErrRejected], and any other failure that has a response is [ErrCallFailed].
// With [WithIdempotencyKey], the method has its effect once, however often it is called.
func CallActor[A AnyActor, In, Out any](ctx context.Context, client *Client, id string, method func(A, context.Context, In) (Out, error), argument In, options ...CallOption) (Out, error) {
	actorType, name, err := namesOf(method)
	if err != nil {
		var none Out
		return none, err
	}
	return CallActorByName[Out](ctx, client, actorType, id, name, argument, options...)
}

// CallActorByName is [CallActor] for an actor that has no Go type here. A nil argument sends no body.
func CallActorByName[Out any](ctx context.Context, client *Client, actorType, id, method string, argument any, options ...CallOption) (Out, error) {
	var none Out
	r := request{route: wire.InvokeActor(actorType, id, method), header: http.Header{}, body: argument}
	for _, apply := range options {
		apply(&r)
	}
	for _, name := range append([]string{actorType, id, method}, r.header.Values(headerIdempotencyKey)...) {
		if err := checkName("an actor's type, id, method or idempotency key", name); err != nil {
			return none, err
		}
	}
	got, err := client.send(ctx, r)
	if err == nil && got.header.Values(headerActorError) != nil {
		err = errorOf(got)
	}
	if failed := details(err); failed.Status != 0 {
		if found := actorResponse.FindStringSubmatch(failed.Message); found != nil {
			// A response of any other form is no refusal.
			if outcome, _ := decode[actorReceipt]([]byte(found[1]), "a refusal"); outcome.Rejected != nil {
				return none, RejectWithStatus(outcome.Rejected.Status, outcome.Rejected.Message)
			}
		}
		failed.kind = ErrCallFailed
	}
	return bodyOf[Out](got, err)
}
