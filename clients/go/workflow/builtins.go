// The steps behind Call and Publish. All libraries have them, with the same names and inputs.

package workflow

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

// retriedStatuses has 404 too, since the other app may get the route with its next deploy.
var retriedStatuses = []int{
	http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusRequestTimeout,
	http.StatusTooEarly, http.StatusTooManyRequests, http.StatusRequestHeaderFieldsTooLarge,
}

// The body and the data are raw, so that they stay as they were written.
type (
	callInput struct {
		App    string          `json:"app"`
		Method string          `json:"method"`
		Path   string          `json:"path"`
		Body   json.RawMessage `json:"body"`
	}
	publishInput struct {
		Topic string          `json:"topic"`
		Data  json.RawMessage `json:"data"`
		Key   *string         `json:"key"`
	}
)

var (
	callStep    = newStep[callInput, json.RawMessage](reservedPrefix+"call", nil).running(call)
	publishStep = newStep[publishInput, None](reservedPrefix+"publish", nil).transacting(publish)
)

// Request is what [Call] sends.
type Request struct {
	// App is an app or an HTTP endpoint.
	App string
	// Method is POST by default.
	Method string
	// Path may have a query.
	Path string
	// Body is sent as JSON, unless it is nil.
	Body any
	// Retry says how often the call is tried.
	Retry Retry
}

// Call calls an app as a step, with an idempotency key. A final 4xx is outrigger.ErrRejected.
func Call[Out any](ctx *Context, request Request) (zero Out, _ error) {
	ctx.instance.enterToStart()
	body, err := dump(request.Body, "the body of the call", ctx.instance.maxBytes)
	if err != nil {
		return zero, err
	}
	step := Step[callInput, Out]{callStep.definition, request.Retry.complete()}
	return step.Run(ctx, callInput{request.App, cmp.Or(request.Method, http.MethodPost), request.Path, json.RawMessage(body)})
}

// Publish publishes an event once, as a step with a transaction.
func (c *Context) Publish(topic string, data any) error {
	return c.publish(topic, nil, data)
}

// PublishWithKey is [Context.Publish] with a partition key.
func (c *Context) PublishWithKey(topic, partitionKey string, data any) error {
	return c.publish(topic, &partitionKey, data)
}

func (c *Context) publish(topic string, key *string, data any) error {
	c.instance.enterToStart()
	text, err := dump(data, "the data of the event", c.instance.maxBytes)
	if err == nil {
		_, err = publishStep.Run(c, publishInput{topic, json.RawMessage(text), key})
	}
	return err
}

func call(ctx context.Context, input callInput) (json.RawMessage, error) {
	var body any
	if len(input.Body) > 0 && string(input.Body) != null {
		body = input.Body
	}
	attempt := AttemptFrom(ctx)
	response, err := outrigger.Call[[]byte](ctx, attempt.client, input.App, input.Path, body,
		outrigger.WithMethod(input.Method), outrigger.WithIdempotencyKey(attempt.Key))
	failed, ok := errors.AsType[*outrigger.Error](err)
	// An error with a code is the runtime's, and no decision of the other app.
	if ok && errors.Is(err, outrigger.ErrCallFailed) && failed.Code == "" &&
		failed.Status < http.StatusInternalServerError && !slices.Contains(retriedStatuses, failed.Status) {
		return nil, outrigger.Reject(fmt.Sprintf("status %d: %s", failed.Status, failed.Message))
	}
	return asJSON(string(response)), err
}

func publish(_ context.Context, tx *outrigger.Tx, input publishInput) (None, error) {
	var options []outrigger.PublishOption
	if input.Key != nil {
		options = append(options, outrigger.WithPartitionKey(*input.Key))
	}
	tx.Publish(input.Topic, input.Data, options...)
	return None{}, nil
}
